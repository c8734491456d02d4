//! Terminal control for a live view: size, alternate screen, and unbuffered key presses.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::thread;

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::sync::mpsc::{Receiver, channel};

/// Columns and lines to assume if the terminal reports no size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);
/// Switches to the alternate screen, and hides the cursor.
const ENTER: &str = "\u{1b}[?1049h\u{1b}[?25l";
const LEAVE: &str = "\u{1b}[?25h\u{1b}[?1049l";

/// The alternate screen of a live view. Dropping it restores the terminal's content and settings.
pub(super) struct Screen {
    keys: Option<Keys>,
}

/// Standard input, if it is a terminal.
struct Keys {
    typed: Receiver<u8>,
    /// The terminal's original settings.
    original: Termios,
}

impl Screen {
    pub(super) fn open() -> io::Result<Screen> {
        let keys = if io::stdin().is_terminal() { Some(Keys::open()?) } else { None };
        let screen = Screen { keys };
        write!(io::stdout(), "{ENTER}")?;
        Ok(screen)
    }

    /// Returns columns and lines.
    pub(super) fn size(&self) -> (usize, usize) {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                (size.ws_col.into(), size.ws_row.into())
            }
            _ => DEFAULT_SIZE,
        }
    }

    /// Redraws the screen. Lines that are too long are truncated.
    pub(super) fn show(&self, text: &str) -> io::Result<()> {
        let (columns, lines) = self.size();
        let mut frame = "\u{1b}[H".to_owned();
        for (nth, line) in text.lines().take(lines).enumerate() {
            frame.push_str(if nth > 0 { "\r\n" } else { "" });
            frame.extend(line.chars().take(columns));
            frame.push_str("\u{1b}[K");
        }
        frame.push_str("\u{1b}[J");
        let mut out = io::stdout().lock();
        out.write_all(frame.as_bytes())?;
        out.flush()
    }

    /// Returns the next key press. Never returns if standard input is not a terminal.
    pub(super) async fn key(&mut self) -> u8 {
        let key = match &mut self.keys {
            Some(keys) => keys.typed.recv().await,
            None => None,
        };
        match key {
            Some(key) => key,
            None => std::future::pending().await,
        }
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
        // Disables Ctrl-Z: a suspended view would leave these settings to the shell.
        settings.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(io::stdin(), OptionalActions::Now, &settings)?;
        let (sender, typed) = channel(1);
        // Nothing can interrupt a read of the terminal, so the thread ends with the process.
        thread::spawn(move || {
            let keys = io::stdin().lock().bytes().map_while(Result::ok);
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
