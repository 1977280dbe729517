#![no_main]

fn parse(data: &[u8]) -> bool {
    kontiki_kinds::catalog::batch::schedule::parse(&String::from_utf8_lossy(data)).is_ok()
}

fn seeds() -> Vec<Vec<u8>> {
    [
        "*/5 1-3,7 ? jan-mar/2 SUN",
        "@every 1h30.5m",
        "@hourly",
        "TZ=UTC 0 0 29 2 *",
    ]
    .map(Into::into)
    .into()
}

kontiki_fuzz::fuzz!((parse, seeds));
