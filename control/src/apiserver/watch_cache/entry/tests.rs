use kontiki_schema::stored::parse;
use serde_json::json;

use super::*;

#[test]
fn what_the_api_stores_is_cached_without_parsing_and_with_the_same_result() {
    for (kind, mut example) in kontiki_extremes::examples() {
        if kind.kind == "Job" {
            example["status"] = json!({"succeeded": 1});
        }
        let object = kontiki_extremes::create(kind, &example, &[]).unwrap();
        let key = format!(
            "/{}/{}",
            typed::metadata(&object).namespace(),
            typed::metadata(&object).name()
        );
        let stored = Stored {
            key: key.into(),
            value: encode(kind, &object),
            mod_revision: 7,
        };
        let parsed = Entry::from_stored(kind, &stored, parse(&stored.value).unwrap()).unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(&parsed.json_at(10)).unwrap(),
            {
                let mut later = parsed.object();
                later["metadata"]["resourceVersion"] = "10".into();
                later
            }
        );
        // Claim templates have a `kind`, which the schema does not list.
        let is_unusual = kind.strategy.is_converted() || kind.kind == "StatefulSet";
        let expected = (!is_unusual).then_some(parsed);
        assert_eq!(
            Entry::from_text(kind, &stored, &stored.value),
            expected,
            "{}",
            kind.kind
        );

        let misplaced = Stored {
            key: "/other".into(),
            ..stored
        };
        assert_eq!(Entry::from_text(kind, &misplaced, &misplaced.value), None);
    }
}
