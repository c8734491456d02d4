//! Points in time, and Go's layouts for them (`2006-01-02 15:04:05`). All are in UTC.

use std::fmt;
use std::time::Duration;

use super::value::Value;

/// A point in time in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Time {
    /// Since 1970.
    pub(super) seconds: i64,
    pub(super) nanos: u32,
}

pub(super) const RFC3339: &str = "2006-01-02T15:04:05Z07:00";
pub(super) const RFC3339_NANO: &str = "2006-01-02T15:04:05.999999999Z07:00";

/// The most seconds before and after 1970.
const MAX_SECONDS: i64 = 300_000_000_000;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// The parts of a layout. The longest one that fits is taken.
const PARTS: [&str; 36] = [
    "January",
    "Jan",
    "Monday",
    "Mon",
    "MST",
    "2006",
    "-07:00:00",
    "-070000",
    "-07:00",
    "-0700",
    "-07",
    "Z07:00:00",
    "Z070000",
    "Z07:00",
    "Z0700",
    "Z07",
    "002",
    "01",
    "02",
    "03",
    "04",
    "05",
    "06",
    "15",
    "PM",
    "pm",
    "__2",
    "_2006",
    "_2",
    "1",
    "2",
    "3",
    "4",
    "5",
    ".",
    ",",
];

/// Year, month and day from 1, and the day of the year from 1.
struct Date {
    year: i64,
    month: usize,
    day: i64,
    day_of_year: i64,
}

fn days_to(year: i64) -> i64 {
    let before = year - 1;
    before * 365 + before.div_euclid(4) - before.div_euclid(100) + before.div_euclid(400) - 719_162
}

fn month_lengths(year: i64) -> [i64; 12] {
    let is_leap = (year % 4 == 0 && year % 100 != 0) || year % 400 == 0;
    [31, if is_leap { 29 } else { 28 }, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
}

impl Time {
    /// The year 1, which Go's zero value stands for.
    pub(super) const ZERO: Time = Time { seconds: -62_135_596_800, nanos: 0 };

    pub(super) fn since_epoch(since: Duration) -> Time {
        let seconds = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
        Time { seconds, nanos: since.subsec_nanos() }
    }

    pub(super) fn from_seconds(seconds: i64) -> Time {
        // Years that Go can't write either are cut off.
        Time { seconds: seconds.clamp(-MAX_SECONDS, MAX_SECONDS), nanos: 0 }
    }

    /// Adds nanoseconds. Times that Go can't hold stay at the limit.
    pub(super) fn plus(self, nanos: i64) -> Time {
        let sum = i64::from(self.nanos) + nanos.rem_euclid(1_000_000_000);
        let seconds = nanos.div_euclid(1_000_000_000) + sum / 1_000_000_000;
        Time {
            seconds: self.seconds.saturating_add(seconds).clamp(-MAX_SECONDS, MAX_SECONDS),
            nanos: u32::try_from(sum % 1_000_000_000).unwrap_or_default(),
        }
    }

    /// Returns the nanoseconds from `earlier` to this time.
    pub(super) fn since(self, earlier: Time) -> i64 {
        let seconds = self.seconds.saturating_sub(earlier.seconds);
        seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(i64::from(self.nanos) - i64::from(earlier.nanos))
    }

    fn date(self) -> Date {
        let days = self.seconds.div_euclid(86_400);
        let mut year = 1970 + days.div_euclid(if days < 0 { 365 } else { 366 });
        while days_to(year + 1) <= days {
            year += 1;
        }
        let day_of_year = days - days_to(year) + 1;
        let (mut month, mut day) = (1, day_of_year);
        for length in month_lengths(year) {
            if day <= length {
                break;
            }
            day -= length;
            month += 1;
        }
        Date { year, month, day, day_of_year }
    }

    fn of_date(year: i64, month: usize, day: i64, seconds: i64) -> Time {
        let before: i64 = month_lengths(year).iter().take(month.saturating_sub(1)).sum();
        Time::from_seconds((days_to(year) + before + day - 1) * 86_400 + seconds)
    }

    fn weekday(self) -> usize {
        usize::try_from((self.seconds.div_euclid(86_400) + 4).rem_euclid(7)).unwrap_or_default()
    }

    /// Writes the time by a layout.
    pub(super) fn format(self, layout: &str) -> String {
        let mut out = String::new();
        let mut rest = layout;
        while let Some(c) = rest.chars().next() {
            let part = part(rest);
            let fraction = fraction_len(rest);
            if let Some(len) = fraction {
                self.push_fraction(&mut out, rest.get(..len).unwrap_or_default());
                rest = rest.get(len..).unwrap_or_default();
            } else if let Some(part) = part {
                out.push_str(&self.format_part(part));
                rest = rest.get(part.len()..).unwrap_or_default();
            } else {
                out.push(c);
                rest = rest.get(c.len_utf8()..).unwrap_or_default();
            }
        }
        out
    }

    fn push_fraction(self, out: &mut String, layout: &str) {
        let digits = format!("{:09}", self.nanos);
        let cut = digits.get(..(layout.len() - 1).min(9)).unwrap_or_default();
        let is_trimmed = layout.ends_with('9');
        let cut = if is_trimmed { cut.trim_end_matches('0') } else { cut };
        if !cut.is_empty() {
            out.push_str(layout.get(..1).unwrap_or_default());
            out.push_str(cut);
        }
    }

    fn format_part(self, part: &str) -> String {
        let date = self.date();
        let seconds = self.seconds.rem_euclid(86_400);
        let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
        let half_day = if hour % 12 == 0 { 12 } else { hour % 12 };
        let month = MONTHS.get(date.month - 1).copied().unwrap_or_default();
        let day = DAYS.get(self.weekday()).copied().unwrap_or_default();
        match part {
            "January" => month.to_owned(),
            "Jan" => month.chars().take(3).collect(),
            "Monday" => day.to_owned(),
            "Mon" => day.chars().take(3).collect(),
            "MST" => "UTC".to_owned(),
            "2006" => format!("{:04}", date.year),
            "_2006" => format!("_{:04}", date.year),
            "06" => format!("{:02}", date.year.rem_euclid(100)),
            "01" => format!("{:02}", date.month),
            "1" => date.month.to_string(),
            "02" => format!("{:02}", date.day),
            "_2" => format!("{:2}", date.day),
            "2" => date.day.to_string(),
            "002" => format!("{:03}", date.day_of_year),
            "__2" => format!("{:3}", date.day_of_year),
            "15" => format!("{hour:02}"),
            "03" => format!("{half_day:02}"),
            "3" => half_day.to_string(),
            "04" => format!("{minute:02}"),
            "4" => minute.to_string(),
            "05" => format!("{second:02}"),
            "5" => second.to_string(),
            "PM" => if hour >= 12 { "PM" } else { "AM" }.to_owned(),
            "pm" => if hour >= 12 { "pm" } else { "am" }.to_owned(),
            zone if zone.starts_with('Z') => "Z".to_owned(),
            zone if zone.starts_with("-07") => zone.replace("-07", "+00"),
            sign => sign.to_owned(),
        }
    }

    /// Reads a time that was written by a layout. A zone's offset is taken off.
    pub(super) fn parse(layout: &str, text: &str) -> Option<Time> {
        let mut read = ParsedTime { month: 1, day: 1, ..ParsedTime::default() };
        let (mut layout, mut text) = (layout, text);
        while let Some(c) = layout.chars().next() {
            let Some(part) = part(layout) else {
                text = text.strip_prefix(c)?;
                layout = layout.get(c.len_utf8()..)?;
                continue;
            };
            if let Some(len) = fraction_len(layout) {
                text = read.fraction(text.strip_prefix(c)?, len - 1)?;
                layout = layout.get(len..)?;
                continue;
            }
            text = read.part(part, text)?;
            layout = layout.get(part.len()..)?;
            // Seconds may have a fraction that the layout doesn't name.
            if matches!(part, "05" | "5")
                && !layout.starts_with(['.', ','])
                && text.starts_with('.')
            {
                text = read.fraction(text.get(1..)?, usize::MAX)?;
            }
        }
        read.time().filter(|_| text.is_empty())
    }

    /// Calls a method of Go's `time.Time`. Returns `None` if there is none of this name.
    pub(super) fn call(self, method: &str, arguments: &[Value]) -> Option<Result<Value, String>> {
        let date = self.date();
        let seconds = self.seconds.rem_euclid(86_400);
        let int = |n: i64| Ok(Value::Int(n));
        let other = || match arguments {
            [Value::Time(other)] => Ok(*other),
            _ => Err("a time is needed".to_owned()),
        };
        Some(match method {
            "Format" => match arguments {
                [Value::Text(layout)] => Ok(Value::text(self.format(layout))),
                _ => Err("a layout is needed: \"2006-01-02\"".to_owned()),
            },
            "String" => Ok(Value::text(self.to_string())),
            "Unix" => Ok(Value::Int64(self.seconds)),
            "UnixNano" => Ok(Value::Int64(self.since(Time::from_seconds(0)))),
            "UnixMilli" => Ok(Value::Int64(self.since(Time::from_seconds(0)) / 1_000_000)),
            "Year" => int(date.year),
            "Month" => Ok(Value::text(MONTHS.get(date.month - 1).copied().unwrap_or_default())),
            "Day" => int(date.day),
            "YearDay" => int(date.day_of_year),
            "Weekday" => Ok(Value::text(DAYS.get(self.weekday()).copied().unwrap_or_default())),
            "Hour" => int(seconds / 3600),
            "Minute" => int(seconds / 60 % 60),
            "Second" => int(seconds % 60),
            "Nanosecond" => int(i64::from(self.nanos)),
            "UTC" | "Local" => Ok(Value::Time(self)),
            "IsZero" => Ok(Value::Bool(self == Time::ZERO)),
            "Add" => match arguments {
                [Value::Duration(nanos)] => Ok(Value::Time(self.plus(*nanos))),
                _ => Err("a duration is needed".to_owned()),
            },
            "AddDate" => match arguments {
                [Value::Int(years), Value::Int(months), Value::Int(days)] => {
                    Ok(Value::Time(self.plus_date(*years, *months, *days)))
                }
                _ => Err("years, months and days are needed".to_owned()),
            },
            "Sub" => other().map(|other| Value::Duration(self.since(other))),
            "Before" => other().map(|other| Value::Bool(self < other)),
            "After" => other().map(|other| Value::Bool(self > other)),
            "Equal" => other().map(|other| Value::Bool(self == other)),
            _ => return None,
        })
    }

    fn plus_date(self, years: i64, months: i64, days: i64) -> Time {
        let date = self.date();
        let month =
            i64::try_from(date.month).unwrap_or(1) - 1 + months.clamp(-1_000_000, 1_000_000);
        let year = date.year + years.clamp(-1_000_000, 1_000_000) + month.div_euclid(12);
        let month = usize::try_from(month.rem_euclid(12)).unwrap_or_default() + 1;
        let day = date.day + days.clamp(-1_000_000_000, 1_000_000_000);
        let seconds = self.seconds.rem_euclid(86_400);
        Time { nanos: self.nanos, ..Time::of_date(year, month, day, seconds) }
    }
}

/// The fields of a time that were parsed so far.
#[derive(Default)]
struct ParsedTime {
    year: i64,
    month: usize,
    day: i64,
    day_of_year: Option<i64>,
    hour: i64,
    minute: i64,
    second: i64,
    nanos: u32,
    is_afternoon: Option<bool>,
    offset: i64,
}

impl ParsedTime {
    /// Parses the text for one part of the layout, and returns the rest.
    fn part<'a>(&mut self, part: &str, text: &'a str) -> Option<&'a str> {
        let most = if part == "2006" {
            4
        } else if part == "002" {
            3
        } else {
            2
        };
        let padded = text.trim_start_matches(' ');
        let (text, is_padded) = if part.starts_with('_') { (padded, true) } else { (text, false) };
        let len = text.bytes().take(most).take_while(u8::is_ascii_digit).count();
        let number = || text.get(..len)?.parse::<i64>().ok();
        let place = match part {
            "2006" => &mut self.year,
            "02" | "2" | "_2" => &mut self.day,
            "15" | "03" | "3" => &mut self.hour,
            "04" | "4" => &mut self.minute,
            "05" | "5" => &mut self.second,
            "06" => {
                self.year = number()? + if number()? >= 69 { 1900 } else { 2000 };
                return text.get(len..);
            }
            "01" | "1" => {
                self.month = usize::try_from(number()?).ok()?;
                return text.get(len..);
            }
            "002" | "__2" => {
                self.day_of_year = number();
                return text.get(len..);
            }
            _ if is_padded => return None,
            word => return self.word(word, text),
        };
        *place = number()?;
        text.get(len..)
    }

    fn word<'a>(&mut self, part: &str, text: &'a str) -> Option<&'a str> {
        match part {
            "January" | "Jan" => {
                let (at, rest) = name_at(&MONTHS, part.len() == 3, text)?;
                self.month = at + 1;
                Some(rest)
            }
            "Monday" | "Mon" => name_at(&DAYS, part.len() == 3, text).map(|(_, rest)| rest),
            "PM" | "pm" => {
                self.is_afternoon = Some(text.get(..2)?.eq_ignore_ascii_case("pm"));
                text.get(2..)
            }
            "MST" => Some(text.trim_start_matches(|c: char| c.is_ascii_uppercase())),
            zone if zone.starts_with(['Z', '-']) => {
                let (offset, rest) = parse_zone(zone, text)?;
                self.offset = offset;
                Some(rest)
            }
            sign => text.strip_prefix(sign),
        }
    }

    /// Reads at most `most` digits of a fraction.
    fn fraction<'a>(&mut self, text: &'a str, most: usize) -> Option<&'a str> {
        let len = text.bytes().take(most).take_while(u8::is_ascii_digit).count();
        let digits = format!("{:0<9}", text.get(..len)?);
        self.nanos = digits.get(..9)?.parse().ok()?;
        text.get(len..)
    }

    fn time(&self) -> Option<Time> {
        let hour = match self.is_afternoon {
            Some(is_afternoon) => self.hour % 12 + if is_afternoon { 12 } else { 0 },
            None => self.hour,
        };
        let length = *month_lengths(self.year).get(self.month.checked_sub(1)?)?;
        let is_valid = (1..=length).contains(&self.day)
            && (0..24).contains(&hour)
            && (0..60).contains(&self.minute)
            && (0..60).contains(&self.second);
        let (month, day) = self.day_of_year.map_or((self.month, self.day), |day| (1, day));
        let seconds = hour * 3600 + self.minute * 60 + self.second - self.offset;
        is_valid
            .then(|| Time { nanos: self.nanos, ..Time::of_date(self.year, month, day, seconds) })
    }
}

/// Returns the position of the name at the start of a text, and the rest.
fn name_at<'a>(names: &[&str], is_short: bool, text: &'a str) -> Option<(usize, &'a str)> {
    let len = |name: &str| if is_short { 3 } else { name.len() };
    let fits = |name: &&str| name.get(..len(name)).is_some_and(|name| text.starts_with(name));
    let at = names.iter().position(fits)?;
    Some((at, text.get(len(names.get(at)?)..)?))
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format("2006-01-02 15:04:05.999999999 -0700 MST"))
    }
}

/// Returns the part at the start of a layout.
fn part(layout: &str) -> Option<&'static str> {
    let part = PARTS.iter().find(|part| layout.starts_with(**part))?;
    // `Jan` is also the start of other words.
    let behind = layout.get(part.len()..).and_then(|rest| rest.chars().next());
    let is_word = matches!(*part, "Jan" | "Mon") && behind.is_some_and(|c| c.is_ascii_lowercase());
    (!is_word).then_some(part)
}

/// Returns the length of `.000` or `.999`: the fraction of a second.
fn fraction_len(layout: &str) -> Option<usize> {
    let digits = layout.strip_prefix(['.', ','])?;
    let digit = digits.chars().next().filter(|c| matches!(c, '0' | '9'))?;
    let len = digits.chars().take_while(|c| *c == digit).count();
    let ends = !digits.get(len..)?.starts_with(|c: char| c.is_ascii_digit());
    ends.then_some(len + 1)
}

/// Returns the offset of `+02:00` in seconds, and what follows it.
fn parse_zone<'a>(zone: &str, text: &'a str) -> Option<(i64, &'a str)> {
    if let Some(rest) = text.strip_prefix('Z').filter(|_| zone.starts_with('Z')) {
        return Some((0, rest));
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let (given, rest) = text.strip_prefix(['+', '-'])?.split_at_checked(zone.len() - 1)?;
    let digits: String = given.chars().filter(char::is_ascii_digit).collect();
    let part = |from: usize| digits.get(from..from + 2).map_or(Some(0), |two| two.parse().ok());
    let seconds: i64 = part(0)? * 3600 + part(2)? * 60 + part(4)?;
    Some((sign * seconds, rest))
}
