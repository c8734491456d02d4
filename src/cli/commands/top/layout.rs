//! Shares the screen of `remora top` among its sections, and scrolls them.

use crate::cli::console::terminal::{Key, Line, Size, Style};

const KEYS: &str = "q quit   Tab section   Up/Down scroll   PgUp/PgDn page   Home/End";

/// A list under a title.
pub(super) struct Section {
    pub(super) title: &'static str,
    /// The titles of the columns. It does not scroll.
    pub(super) header: Option<String>,
    pub(super) rows: Vec<String>,
    pub(super) claim: Claim,
}

/// How many rows a section gets on a screen that cannot show everything.
#[derive(Clone, Copy)]
pub(super) enum Claim {
    /// All, before any other section.
    All,
    /// An equal share, up to this number. Further rows get what is left in the end.
    Share(usize),
}

/// The user's selection and scroll positions, which outlast refreshes.
#[derive(Default)]
pub(super) struct Viewport {
    /// The title of the section that the user has chosen. None: the last section.
    selected: Option<&'static str>,
    /// The sections of the last frame.
    panes: Vec<Pane>,
}

struct Pane {
    title: &'static str,
    /// The first visible row.
    offset: usize,
    height: usize,
}

impl Viewport {
    pub(super) fn press(&mut self, key: Key) {
        let titles: Vec<_> = self.panes.iter().map(|pane| pane.title).collect();
        let at = self.selection(&titles);
        let Some(Pane { offset, height, .. }) = self.panes.get_mut(at) else { return };
        // The next frame limits the offset to the rows that the section has then.
        match key {
            Key::Char(b'\t') => self.selected = Some(titles[(at + 1) % titles.len()]),
            Key::BackTab => self.selected = Some(titles[(at + titles.len() - 1) % titles.len()]),
            Key::Up | Key::Char(b'k') => *offset = offset.saturating_sub(1),
            Key::Down | Key::Char(b'j') => *offset = offset.saturating_add(1),
            Key::PageUp => *offset = offset.saturating_sub(*height),
            Key::PageDown | Key::Char(b' ') => *offset = offset.saturating_add(*height),
            Key::Home | Key::Char(b'g') => *offset = 0,
            Key::End | Key::Char(b'G') => *offset = usize::MAX,
            Key::Char(_) => {}
        }
    }

    fn selection(&self, titles: &[&str]) -> usize {
        let chosen = titles.iter().position(|title| Some(*title) == self.selected);
        chosen.unwrap_or(titles.len().saturating_sub(1))
    }

    /// Returns the lines of the screen: the banner, the sections, and the keys in the last row.
    pub(super) fn frame(
        &mut self,
        banner: &[String],
        sections: &[Section],
        size: Size,
    ) -> Vec<Line> {
        let titles: Vec<_> = sections.iter().map(|section| section.title).collect();
        let selection = self.selection(&titles);
        let room = size.rows.saturating_sub(banner.len() + 1);
        let heights = heights(sections, self.selected.map(|_| selection), room);
        let mut lines: Vec<Line> =
            banner.iter().map(|text| Line::new(Style::Plain, text)).collect();
        let mut panes = Vec::new();
        for (nth, (section, height)) in sections.iter().zip(heights).enumerate() {
            let known = self.panes.iter().find(|pane| pane.title == section.title);
            let offset = known.map_or(0, |pane| pane.offset).min(section.rows.len() - height);
            let pane = Pane { title: section.title, offset, height };
            if height > 0 {
                lines.extend(draw(section, &pane, nth == selection));
            }
            panes.push(pane);
        }
        self.panes = panes;
        lines.resize_with(size.rows.saturating_sub(1), || Line::new(Style::Plain, ""));
        lines.push(Line::new(Style::Reverse, KEYS));
        lines
    }
}

fn draw(section: &Section, pane: &Pane, is_selected: bool) -> Vec<Line> {
    let Pane { title, offset, height } = pane;
    let total = section.rows.len();
    let range = if *height < total {
        format!(" (lines {}-{} of {total})", offset + 1, offset + height)
    } else {
        String::new()
    };
    let style = if is_selected { Style::Reverse } else { Style::Bold };
    let rows = section.header.iter().chain(section.rows.iter().skip(*offset).take(*height));
    let mut lines = vec![Line::new(style, &format!("{title}{range}"))];
    lines.extend(rows.map(|row| Line::new(Style::Plain, row)));
    lines
}

/// Returns the number of rows of each section. The section that the user has chosen is visible even
/// on a tiny screen.
fn heights(sections: &[Section], chosen: Option<usize>, mut room: usize) -> Vec<usize> {
    let mut heights = vec![0; sections.len()];
    // Hands out one row at a time, in turn, until each section has its limit or no row fits.
    let mut share = |limit: &dyn Fn(usize, &Section) -> usize| loop {
        let before = room;
        for (nth, (section, height)) in sections.iter().zip(&mut heights).enumerate() {
            let cost = if *height == 0 { 2 + usize::from(section.header.is_some()) } else { 1 };
            if *height < limit(nth, section).min(section.rows.len()) && cost <= room {
                *height += 1;
                room -= cost;
            }
        }
        if room == before {
            break;
        }
    };
    share(&|nth, _| usize::from(Some(nth) == chosen));
    share(&|_, section| if matches!(section.claim, Claim::All) { usize::MAX } else { 0 });
    share(&|_, section| if let Claim::Share(rows) = section.claim { rows.max(1) } else { 0 });
    share(&|_, _| usize::MAX);
    heights
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sections() -> Vec<Section> {
        let section = |title, rows: usize, claim| Section {
            title,
            header: Some("HEADER".to_owned()),
            rows: (0..rows).map(|n| format!("{title}-{n}")).collect(),
            claim,
        };
        vec![
            section("servers", 5, Claim::All),
            section("upstreams", 8, Claim::Share(8)),
            section("services", 200, Claim::Share(2)),
        ]
    }

    fn frame(viewport: &mut Viewport, rows: usize) -> Vec<String> {
        let lines = viewport.frame(&["banner".to_owned()], &sections(), Size { columns: 80, rows });
        lines.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn servers_come_first_and_passing_services_yield() {
        assert_eq!(heights(&sections(), None, 38), [5, 8, 19]);
        assert_eq!(heights(&sections(), None, 20), [5, 7, 2]);
        assert_eq!(heights(&sections(), None, 8), [5, 0, 0]);
        assert_eq!(heights(&sections(), Some(2), 4), [0, 0, 2]);
    }

    #[test]
    fn every_size_is_filled_exactly_and_shows_the_keys() {
        let mut viewport = Viewport::default();
        for rows in 1..250 {
            viewport.press(Key::End);
            let lines = frame(&mut viewport, rows);
            assert_eq!((lines.len(), lines[rows - 1].as_str()), (rows, KEYS));
        }
    }

    #[test]
    fn keys_scroll_the_selected_section_within_its_rows() {
        let mut viewport = Viewport::default();
        frame(&mut viewport, 22);
        for (key, expected) in [
            (Key::Up, "services (lines 1-2 of 200)"),
            (Key::PageDown, "services (lines 3-4 of 200)"),
            (Key::End, "services-199"),
            (Key::Down, "services (lines 199-200 of 200)"),
            (Key::Up, "services (lines 198-199 of 200)"),
            (Key::BackTab, "upstreams (lines 1-7 of 8)"),
            (Key::Down, "upstreams (lines 2-8 of 8)"),
        ] {
            viewport.press(key);
            let lines = frame(&mut viewport, 22);
            assert!(lines.iter().any(|line| line == expected), "{key:?}: {lines:?}");
        }
    }
}
