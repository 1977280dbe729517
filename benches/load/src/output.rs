//! `print!` and `println!` for this crate: they go on when standard output is closed.
//!
//! Other commands end when their reader leaves, as `head` does, or `tee` after Ctrl-C. A benchmark
//! must not, because it still has faults to heal, keys to remove and members to stop.

macro_rules! print {
    ($($text:tt)+) => {
        kontiki_output::print_styled(format_args!($($text)+), |_| kontiki_output::Style::Plain)
    };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)+) => { print!("{}\n", format_args!($($text)+)) };
}
