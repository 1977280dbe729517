use serde_json::json;

use super::*;

#[test]
fn quantities_have_one_canonical_form() {
    let table = [
        ("0", "0"),
        ("0Mi", "0"),
        ("1000m", "1"),
        ("1024Mi", "1Gi"),
        ("1536Mi", "1536Mi"),
        ("0.5", "500m"),
        ("1.5Gi", "1536Mi"),
        ("100Ki", "100Ki"),
        ("0.5Ki", "512"),
        ("2000", "2k"),
        ("128974848", "128974848"),
        ("129e6", "129e6"),
        ("129M", "129M"),
        ("1e3", "1e3"),
        ("1E3", "1e3"),
        ("1E", "1E"),
        ("-250m", "-250m"),
        ("+3", "3"),
        ("1n", "1n"),
        ("0.1n", "1n"),
        (".5", "500m"),
        ("5.", "5"),
        ("1500u", "1500u"),
        ("7Ei", "7Ei"),
        ("8Ei", "9223372036854775807"),
        ("1e400", "9223372036854775807"),
    ];
    for (text, expected) in table {
        assert_eq!(
            Quantity::parse(text).unwrap().to_string(),
            expected,
            "{text}"
        );
    }
}

/// Expected values are the output of `k8s.io/apimachinery`.
#[test]
fn quantities_are_stored_as_upstream_does() {
    for (text, expected) in [
        (" 1024Mi ", "1Gi"),
        ("1.25", "1250m"),
        ("1.250", "1.250"),
        ("+3", "+3"),
        ("1E3", "1E3"),
        ("Gi", "0"),
        ("-", "0"),
        (
            "0.10000000000000000000000000000000000000000001",
            "100000001n",
        ),
        (
            "0.33333333333333333333333333333333333333333333Ki",
            "341333333334n",
        ),
        ("1e-400", "1e-9"),
        ("1e400", "10e399"),
        ("-25000P", "-25E"),
        ("9Ei", "9223372036854775807"),
    ] {
        assert_eq!(canonical(&json!(text)).as_deref(), Ok(expected), "{text}");
    }
    assert_eq!(
        canonical(&json!("1e999999999")).unwrap(),
        i64::MAX.to_string(),
        "unlike upstream"
    );
}

#[test]
fn resource_lists_are_rounded_up_to_thousandths() {
    let mut list = json!({"a": "0.0001", "b": "-1500u", "c": 0.5, "d": "lots"});
    canonicalise_list(Some(&mut list));
    assert_eq!(
        list,
        json!({"a": "1m", "b": "-2m", "c": "500m", "d": "lots"})
    );
}

#[test]
fn malformed_quantities_are_rejected() {
    for text in [
        "", "Ei", "--1", "1 Gi", "1gb", "1.2.3", "one", "1e", "1KiB", "0x10",
    ] {
        assert_eq!(Quantity::parse(text), Err(MalformedQuantity), "{text}");
    }
}

#[test]
fn amounts_round_up() {
    let cpu = |text| Quantity::parse(text).unwrap().millis();
    assert_eq!(
        (cpu("1"), cpu("250m"), cpu("0.1u"), cpu("1.0005")),
        (1000, 250, 1, 1001)
    );
    assert_eq!(Quantity::parse("1Gi").unwrap().units(), 1 << 30);
    assert_eq!(Quantity::parse("1500m").unwrap().units(), 2);
}

proptest::proptest! {
    #[test]
    fn the_canonical_form_has_the_same_value(whole in 0_u64..1_000_000_000_000, suffix in 0_usize..17) {
        let suffixes: Vec<&str> = BINARY.iter().copied().chain(DECIMAL.iter().map(|(name, _)| *name)).collect();
        let first = Quantity::parse(&format!("{whole}{}", suffixes[suffix])).unwrap();
        let again = Quantity::parse(&first.to_string()).unwrap();
        proptest::prop_assert_eq!(first.nanos, again.nanos);
        proptest::prop_assert_eq!(first.to_string(), again.to_string());
    }
}
