//! Edits the sections of an expected DNS answer: replaces records, counts them, and truncates the
//! answer to a size.

use super::transcript::{Answer, Block};

const TITLES: [&str; 4] = ["QUESTION", "ANSWER", "AUTHORITY", "ADDITIONAL"];
const ANSWER: usize = 1;
const ADDITIONAL: usize = 3;
/// UDP size limit for a client that doesn't announce one.
const PLAIN: usize = 512;
/// Size of a record without its data: a pointer to its owner's name, type, class, TTL and length.
const HEAD: usize = 12;

/// The records of each section as text, starting with the question.
#[derive(Default)]
struct Sections([Vec<String>; 4]);

impl Sections {
    fn of(body: &str) -> Sections {
        let (mut sections, mut at) = (Sections::default(), 0);
        for line in body.lines() {
            match line.strip_prefix(";; ") {
                Some(title) => at = section_index(title),
                None => sections.0[at].push(line.to_owned()),
            }
        }
        sections
    }

    fn body(&self) -> String {
        let filled = TITLES.iter().zip(&self.0).filter(|(_, records)| !records.is_empty());
        let shown = filled.map(|(title, records)| format!(";; {title}\n{}", records.join("\n")));
        shown.collect::<Vec<_>>().join("\n")
    }
}

fn section_index(title: &str) -> usize {
    TITLES.iter().position(|known| *known == title).unwrap_or_else(|| panic!("section {title:?}"))
}

/// Removes all records from an answer except the question and `kept`, which is a section's title
/// and its records. Other sections may follow them.
pub fn keep_only(answer: &mut Answer, kept: &str) {
    let mut sections = Sections::of(&answer.body);
    sections.0[1..].fill(Vec::new());
    if let Some((title, records)) = kept.split_once(' ') {
        sections.0[section_index(title)] = records.lines().map(str::to_owned).collect();
    }
    answer.body = sections.body();
}

/// Updates the record counts, which include the OPT record.
pub fn count(answer: &mut Answer) {
    let edns = answer.headers.iter().any(|(name, value)| name == "edns" && value != "none");
    let mut counts = Sections::of(&answer.body).0.map(|records| records.len());
    counts[ADDITIONAL] += usize::from(edns);
    let counts = counts.map(|count| count.to_string()).join(" ");
    match answer.headers.iter_mut().find(|(name, _)| name == "counts") {
        Some(header) => header.1 = counts,
        None => answer.headers.push(("counts".to_owned(), counts)),
    }
}

/// Returns the recorded answer without truncation: the one to the same question over TCP.
pub fn untruncated_body<'b>(asked: &str, blocks: &'b [Block]) -> &'b str {
    let question: Vec<&str> = asked.split(' ').take(3).collect();
    let over_tcp = format!("{} +tcp +noedns", question.join(" "));
    let found = blocks.iter().find(|block| block.asked == over_tcp);
    &found.unwrap_or_else(|| panic!("the record has no question {over_tcp}")).answer.body
}

/// Returns how many bytes the client accepts over UDP.
pub fn udp_size(asked: &str) -> usize {
    let size = asked.split("+bufsize=").nth(1).and_then(|rest| rest.split(' ').next());
    size.map_or(PLAIN, |size| size.parse().unwrap()).max(PLAIN)
}

/// Returns as much of a complete answer as fits into `most` bytes. The server chooses the records
/// at random, so they are taken from our answer. They must be part of the complete answer, and no
/// missing record may have fitted in. Records of the answer section take precedence; TC says that
/// some of them are missing.
pub fn trimmed(whole: &Answer, ours: &Answer, most: usize) -> Answer {
    let mut answer = whole.clone();
    let size = ours.headers.iter().find(|(name, _)| name == "size");
    let size = size.map_or(0, |(_, size)| size.parse().unwrap());
    let Some(room) = most.checked_sub(size) else {
        answer.status = format!("an answer of at most {most} bytes");
        return answer;
    };
    let (mut sections, chosen) = (Sections::of(&whole.body), Sections::of(&ours.body));
    let mut split = |at: usize| {
        let mut chosen = chosen.0[at].clone();
        let (kept, missing): (Vec<String>, Vec<String>) =
            sections.0[at].drain(..).partition(|record| {
                let found = chosen.iter().position(|other| other == record);
                found.map(|found| chosen.swap_remove(found)).is_some()
            });
        sections.0[at] = kept;
        missing
    };
    let (answers, additional) = (split(ANSWER), split(ADDITIONAL));
    // A truncated answer has no SRV record without the addresses of its target.
    let with_addresses = |record: &String| {
        let target = record.rsplit(' ').next().filter(|_| record.contains(" IN SRV "));
        let is_address = |it: &&String| it.split(' ').next() == target && it.contains(" IN A");
        bytes(record) + additional.iter().filter(is_address).map(|it| bytes(it)).sum::<usize>()
    };
    let had_room = |missing: &[String]| missing.iter().any(|record| with_addresses(record) <= room);
    if had_room(&answers) || answers.is_empty() && had_room(&additional) {
        return answer;
    }
    answer.body = sections.body();
    if !answers.is_empty() {
        answer.status = answer.status.replacen(" aa", " aa tc", 1);
    }
    count(&mut answer);
    answer
}

/// Returns the size of a record in a message that already contains its owner's name.
fn bytes(record: &str) -> usize {
    let parts: Vec<&str> = record.split(' ').collect();
    let data = match (parts[3], &parts[4..]) {
        ("A", _) => 4,
        ("AAAA", _) => 16,
        ("SRV", [_, _, _, target]) => 6 + target.len() + 1,
        // A single string. The text has two quotes around it, the message one length byte before
        // it.
        ("TXT", text) => text.join(" ").len() - 1,
        other => panic!("unknown length of a record: {other:?}"),
    };
    HEAD + data
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: &str, size: usize, addresses: &[u8]) -> Answer {
        let records = addresses.iter().map(|nth| format!("a.consul. 0 IN A 10.0.0.{nth}"));
        let body = format!(
            ";; QUESTION\na.consul. IN A\n;; ANSWER\n{}\n;; ADDITIONAL\na.consul. 0 IN TXT \"k=v\"",
            records.collect::<Vec<_>>().join("\n")
        );
        let headers = vec![("size".to_owned(), size.to_string())];
        Answer { status: status.to_owned(), headers, body, ..Answer::default() }
    }

    #[test]
    fn a_truncated_answer_must_contain_every_record_that_fits() {
        let whole = answer("NOERROR qr aa rd", 0, &[1, 2, 3]);
        let is_right = |ours: &Answer, most| {
            let wanted = trimmed(&whole, ours, most);
            wanted.status == ours.status && wanted.body == ours.body
        };
        let (truncated, complete) = ("NOERROR qr aa tc rd", "NOERROR qr aa rd");
        assert!(is_right(&answer(complete, 100, &[1, 2, 3]), 100), "all of it");
        assert!(!is_right(&answer(complete, 101, &[1, 2, 3]), 100), "more than was taken");
        assert!(is_right(&answer(truncated, 85, &[1, 3]), 100), "as much as fits");
        assert!(!is_right(&answer(complete, 85, &[1, 3]), 100), "without saying so");
        assert!(!is_right(&answer(truncated, 84, &[1, 3]), 100), "another had room");
        assert!(!is_right(&answer(truncated, 85, &[1, 4]), 100), "one that there is not");
        let mut bare = answer(complete, 85, &[1, 2, 3]);
        bare.body = bare.body.split("\n;; ADD").next().unwrap().to_owned();
        assert!(is_right(&bare, 100), "no room for 16 bytes of text");
        bare.headers[0].1 = "84".to_owned();
        assert!(!is_right(&bare, 100), "room for it");
    }

    #[test]
    fn records_are_counted_with_the_opt() {
        let mut answer = answer("NOERROR", 0, &[1, 2]);
        count(&mut answer);
        assert_eq!(answer.headers[1].1, "1 2 0 1");
        answer.headers.push(("edns".to_owned(), "version 0".to_owned()));
        keep_only(&mut answer, "AUTHORITY consul. 0 IN SOA");
        count(&mut answer);
        assert_eq!(answer.body, ";; QUESTION\na.consul. IN A\n;; AUTHORITY\nconsul. 0 IN SOA");
        assert_eq!(answer.headers[1].1, "1 0 1 1");
    }
}
