//! Terminal control for a live view: size, alternate screen, and unbuffered key presses.

mod keys;
mod text;

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::thread;

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::sync::mpsc::{Receiver, channel};

use keys::Decoder;

pub(in crate::cli) use keys::Key;
pub(in crate::cli) use text::{clip, clip_middle, rows_of, width};

/// The size to assume if standard output is not a terminal, or reports none.
const DEFAULT_SIZE: Size = Size { columns: 80, rows: 24 };
/// Switches to the alternate screen, and hides the cursor.
const ENTER: &str = "\u{1b}[?1049h\u{1b}[?25l";
const LEAVE: &str = "\u{1b}[?25h\u{1b}[?1049l";

#[derive(Clone, Copy)]
pub(in crate::cli) struct Size {
    pub(in crate::cli) columns: usize,
    pub(in crate::cli) rows: usize,
}

/// Returns the size of the terminal on standard output.
pub(in crate::cli) fn size() -> Size {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
            Size { columns: size.ws_col.into(), rows: size.ws_row.into() }
        }
        _ => DEFAULT_SIZE,
    }
}

/// A line of a screen, without control characters.
pub(in crate::cli) struct Line {
    pub(in crate::cli) style: Style,
    pub(in crate::cli) text: String,
}

#[derive(Clone, Copy)]
pub(in crate::cli) enum Style {
    Plain,
    Bold,
    Reverse,
}

impl Line {
    pub(in crate::cli) fn new(style: Style, text: &str) -> Line {
        Line { style, text: text.to_owned() }
    }
}

/// The alternate screen of a live view. Dropping it restores the terminal's content and settings.
pub(in crate::cli) struct Screen {
    keys: Option<Keys>,
}

/// Standard input, if it is a terminal.
struct Keys {
    typed: Receiver<Key>,
    /// The terminal's original settings.
    original: Termios,
}

impl Screen {
    pub(in crate::cli) fn open() -> io::Result<Screen> {
        let keys = if io::stdin().is_terminal() { Some(Keys::open()?) } else { None };
        let screen = Screen { keys };
        write!(io::stdout(), "{ENTER}")?;
        Ok(screen)
    }

    /// Redraws the screen. Lines that are too long are truncated.
    pub(in crate::cli) fn show(&self, lines: &[Line], size: Size) -> io::Result<()> {
        let mut frame = String::new();
        for (row, Line { style, text }) in (1..=size.rows).zip(lines) {
            let attribute = match style {
                Style::Plain => 0,
                Style::Bold => 1,
                Style::Reverse => 7,
            };
            // Erasing comes first: after a full row it would erase the last character.
            let text = clip(text, size.columns);
            frame.push_str(&format!("\u{1b}[{row}H\u{1b}[K\u{1b}[{attribute}m{text}\u{1b}[m"));
        }
        let mut out = io::stdout().lock();
        out.write_all(frame.as_bytes())?;
        out.flush()
    }

    /// Returns the next key press. Never returns if standard input is not a terminal.
    pub(in crate::cli) async fn key(&mut self) -> Key {
        if let Some(keys) = &mut self.keys
            && let Some(key) = keys.typed.recv().await
        {
            return key;
        }
        std::future::pending().await
    }
}

impl Keys {
    fn open() -> io::Result<Keys> {
        let original = tcgetattr(io::stdin())?;
        let mut settings = original.clone();
        settings.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        // A read returns with each key.
        settings.special_codes[SpecialCodeIndex::VMIN] = 1;
        settings.special_codes[SpecialCodeIndex::VTIME] = 0;
        // Disables Ctrl-Z and Ctrl-\, which would leave these settings to the shell.
        settings.special_codes[SpecialCodeIndex::VQUIT] = 0;
        settings.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &settings)?;
        let (sender, typed) = channel(1);
        // Nothing can interrupt a read of the terminal, so the thread ends with the process.
        thread::spawn(move || {
            let mut decoder = Decoder::default();
            let bytes = io::stdin().lock().bytes().map_while(Result::ok);
            let keys = bytes.filter_map(|byte| decoder.push(byte));
            keys.take_while(|key| sender.blocking_send(*key).is_ok()).for_each(drop);
        });
        Ok(Keys { typed, original })
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Errors are ignored: a closed terminal needs no restoring.
        let _ = write!(io::stdout(), "{LEAVE}").and_then(|()| io::stdout().flush());
        if let Some(Keys { original, .. }) = &self.keys {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, original);
        }
    }
}
