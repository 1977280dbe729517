//! Compares with the answers of Kubernetes' own code, which `control/schema/oracle/structural`
//! recorded, and tests the limits.

use serde_json::{Value as Json, json};

use super::*;

const ANSWERS: &str = include_str!("../../../oracle/structural/answers.json");

fn run(text: &str) -> Result<Json, String> {
    let compiled =
        Program::compile(text, &[], Place::Validation).map_err(|error| error.to_string())?;
    let value = compiled
        .program
        .run(&[], &mut Budget::default())
        .map_err(|error| error.to_string())?;
    value.to_json().map_err(|error| error.to_string())
}

/// Numbers are equal if their values are: the recorded ones are all floats.
fn is_equal(ours: &Json, theirs: &Json) -> bool {
    match (ours, theirs) {
        (Json::Number(a), Json::Number(b)) => a.as_f64() == b.as_f64(),
        (Json::Array(a), Json::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b))
        }
        (Json::Object(a), Json::Object(b)) => {
            a.len() == b.len()
                && a.iter()
                    .all(|(name, a)| b.get(name).is_some_and(|b| is_equal(a, b)))
        }
        _ => ours == theirs,
    }
}

#[test]
fn expressions_have_the_results_of_kubernetes() {
    let answers: Json = serde_json::from_str(ANSWERS).unwrap();
    let mut differences = String::new();
    let answers = answers["expressions"].as_array().unwrap();
    assert!(!answers.is_empty(), "no answers are recorded");

    for answer in answers {
        let text = answer["name"].as_str().unwrap();
        let ours = run(text);
        let is_same = match (&ours, answer["errors"][0].as_str()) {
            (Ok(value), None) => is_equal(value, &answer["value"]),
            // After the first syntax error, ours does not go on.
            (Err(error), Some(expected)) => expected.starts_with(error),
            _ => false,
        };
        if !is_same {
            differences.push_str(&format!("\n{text}\n  ours   {ours:?}\n  theirs {answer}\n"));
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn an_expression_cannot_run_forever() {
    for text in [
        "lists.range(1000).all(a, lists.range(1000).all(b, lists.range(1000).all(c, true)))",
        "lists.range(100).map(a, 'x').join('').replace('x', lists.range(10000).map(a, 'yyyyyyyyyyyyyyyyyyyyyy').join(''))",
        "[1].map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a])\
         .map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a])\
         .map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a])\
         .map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a]).map(a, [a, a])",
    ] {
        assert_eq!(
            run(text),
            Err("operation cancelled: actual cost limit exceeded".to_owned()),
            "{text}"
        );
    }
}

#[test]
fn a_deep_expression_does_not_compile() {
    for text in [
        "(".repeat(10_000),
        "-a".repeat(5_000),
        "a.b".repeat(5_000),
        "[".repeat(10_000),
        "!".repeat(10_000),
    ] {
        let error = run(&text).unwrap_err();
        assert!(error.contains("recursion limit exceeded"), "{error:.200}");
    }
    let chain = vec!["true"; 10_000].join(" && ");
    assert_eq!(run(&chain), Ok(json!(true)));
}

#[test]
fn nested_chains_and_leading_dots_cannot_overflow_the_stack() {
    let nested = |levels: usize, link: &str| {
        "(".repeat(levels) + "1" + &(link.repeat(40) + ")").repeat(levels)
    };
    assert_eq!(run(&nested(6, "+1")), Ok(json!(241)));
    for text in [
        nested(50, "+1"),
        nested(50, ".a"),
        nested(50, "[0]"),
        nested(7, ".size()"),
        ".".repeat(50_000) + "a",
    ] {
        assert!(
            run(&text).unwrap_err().contains("recursion limit exceeded"),
            "{}",
            &text[..80]
        );
    }
}

#[test]
fn variables_without_a_type_are_read_from_json() {
    let object = json!({"spec": {"replicas": 3, "x-y": "a"}, "items": [{"n": 1}, {"n": 2}]});
    let text = "object.spec.replicas == 3 && object.spec.x__dash__y == 'a' && object.items.exists(i, i.n > 1)";
    let program = Program::compile(text, &[("object", Type::Dyn)], Place::Validation)
        .unwrap()
        .program;
    let result = program.run(&[("object", Value::from(&object))], &mut Budget::default());
    assert_eq!(result, Ok(Value::Bool(true)));
}

#[test]
fn policies_ask_the_authorizer() {
    let ask = |question: &Question| Decision {
        is_allowed: question.verb == "get"
            && question.resource == "pods"
            && question.namespace == "a",
        ..Decision::default()
    };
    let request = Question {
        resource: "pods".into(),
        namespace: "a".into(),
        ..Question::default()
    };
    let authorizer = Value::authorizer(ask, request);
    for (text, expected) in [
        (
            "authorizer.group('').resource('pods').namespace('a').check('get').allowed()",
            Ok(Value::Bool(true)),
        ),
        (
            "authorizer.requestResource.check('get').allowed()",
            Ok(Value::Bool(true)),
        ),
        (
            "authorizer.path('/healthz').check('get').allowed()",
            Ok(Value::Bool(false)),
        ),
        (
            "[1, 2, 3].all(x, authorizer.requestResource.check('get').allowed())",
            Err(Error::OutOfBudget),
        ),
    ] {
        let program =
            Program::compile(text, &[("authorizer", Type::AUTHORIZER)], Place::Validation)
                .unwrap()
                .program;
        assert_eq!(
            program.run(
                &[("authorizer", authorizer.clone())],
                &mut Budget::default()
            ),
            expected,
            "{text}"
        );
    }
}

/// Walking the schema for each term would stall the server.
#[test]
fn a_long_rule_on_a_large_schema_is_estimated_at_once() {
    let names: Vec<String> = (0..10_000).map(|n| format!("p{n:04}")).collect();
    let properties: serde_json::Map<_, _> = names
        .iter()
        .map(|name| (name.clone(), json!({"type": "integer"})))
        .collect();
    let list = json!({"type": "array", "items": {"type": "object", "required": names, "properties": properties}});
    let schema = crate::structural::Schema::parse(&list).unwrap();
    let rule = vec!["self == self"; 5_000].join(" && ");
    let compiled = Program::compile(
        &rule,
        &[("self", Type::of(&schema, false).unwrap())],
        Place::Validation,
    )
    .unwrap();

    // 31 items fit into a request, so each term costs two reads and a comparison of four units.
    assert_eq!(
        compiled.estimated_cost(Object {
            schema: &schema,
            is_resource: false
        }),
        5_000 * 6
    );
}

#[test]
fn a_part_of_a_url_is_no_longer_than_the_url() {
    let schema = json!({"type": "string", "maxLength": 100});
    let schema = crate::structural::Schema::parse(&schema).unwrap();
    let variables = [("self", Type::of(&schema, false).unwrap())];

    for part in ["getHost", "getEscapedPath"] {
        let rule = format!("url(self).{part}().matches('^[a-z]+$')");
        let compiled = Program::compile(&rule, &variables, Place::Validation).unwrap();
        let cost = compiled.estimated_cost(Object {
            schema: &schema,
            is_resource: false,
        });
        assert!(cost < 1_000, "{part}: {cost}");
    }
}

#[test]
fn the_errors_of_an_expression_have_a_limited_size() {
    let many = run(&vec!["a"; 10_000].join(" || ")).unwrap_err();
    assert!(many.len() < 10_000 && many.ends_with("\n9900 more errors were truncated"));
    // Each step doubles the type that the error would show.
    let doubling = format!("[1]{} == 1", ".map(a, {a: a})".repeat(20));
    let error = Program::compile(&doubling, &[], Place::Validation)
        .unwrap_err()
        .to_string();
    assert!(error.len() < 10_000, "{}", error.len());
}

#[test]
fn bytes_have_a_size() {
    assert_eq!(verdict("size(b'ab') == 2"), Ok(true));
}

fn verdict(text: &str) -> Result<bool, super::Error> {
    let program = Program::compile(text, &[], Place::Validation)
        .unwrap()
        .program;
    let value = program.run(&[], &mut Budget::default())?;
    Ok(matches!(value, super::Value::Bool(true)))
}

#[test]
fn an_unused_alternative_is_not_evaluated() {
    assert_eq!(verdict("optional.of(true).orValue({}.b)"), Ok(true));
    assert_eq!(verdict("optional.of(true).or({}.b).value()"), Ok(true));
}

#[test]
fn a_fragment_is_no_part_of_path_or_query() {
    assert_eq!(
        verdict("url('https://a.test/p#f').getEscapedPath() == '/p'"),
        Ok(true)
    );
    assert_eq!(verdict("url('/p?q=1#f').getQuery().q == ['1']"), Ok(true));
}

#[test]
fn a_transformed_dynamic_map_has_dynamic_keys() {
    assert_eq!(
        verdict("dyn({'a': 1}).transformMap(k, v, v == 1)['a']"),
        Ok(true)
    );
}

#[test]
fn huge_offsets_and_precisions_are_errors() {
    let zone = verdict("timestamp(0).getHours('596523:99') == 0").unwrap_err();
    assert_eq!(zone.to_string(), "unknown time zone 596523:99");
    assert_eq!(
        verdict("'%.18446744073709551615f'.format([1.0]) == ''"),
        Err(super::Error::OutOfBudget)
    );
}

#[test]
fn work_on_large_values_is_charged() {
    let text = format!("'/{}'", "a".repeat(10_000));
    let map = "lists.range(10000).transformMap(k, v, v)";
    for (value, work) in [
        (&*text, "bytes(x)"),
        (&text, "isSemver(x)"),
        (&format!("url({text})"), "x.getEscapedPath()"),
        (map, "x.exists(k, true)"),
    ] {
        let text = format!("[{value}].all(x, lists.range(2000).map(i, {work}).size() > 0)");
        assert_eq!(verdict(&text), Err(super::Error::OutOfBudget), "{work}");
    }
}

#[test]
fn the_identifiers_of_a_version_are_checked() {
    assert_eq!(verdict("isSemver('1.0.0-0.0a.b-c+01.x')"), Ok(true));
    for end in ["-", "+", "-a..b", "-01", "-a b", "+a+b"] {
        let text = format!("isSemver('1.0.0{end}')");
        assert_eq!(verdict(&text), Ok(false), "{text}");
    }
}

#[test]
fn a_transformation_cannot_repeat_a_key() {
    let error = run("[1, 2].transformMapEntry(i, v, {'a': v})").unwrap_err();
    assert_eq!(error, "insert failed: key a already exists");
}

#[test]
fn null_and_scalars_lack_all_fields() {
    for text in [
        "has(dyn(null).a)",
        "dyn(1).?a.hasValue()",
        "dyn(null)[?'a'].b.hasValue()",
    ] {
        assert_eq!(run(text), Ok(json!(false)), "{text}");
    }
    assert_eq!(run("dyn(null).a"), Err("no such key: a".to_owned()));
}

#[test]
fn strings_are_searched_and_printed_as_by_cel_go() {
    for (text, expected) in [
        ("'éaé'.lastIndexOf('é', 1)", json!(0)),
        ("'ab'.lastIndexOf('b')", json!(1)),
        ("'ab'.indexOf('b', 9)", json!(-1)),
        (r"strings.quote('\v')", json!(r#""\v""#)),
        (
            "'%s'.format([[0.5, b'a', duration('1m')]])",
            json!(r#"[0.500000, b"a", duration("60s")]"#),
        ),
        ("'%f %s'.format([1.0 / 0.0, 1.0 / 0.0])", json!("∞ +Inf")),
    ] {
        assert_eq!(run(text), Ok(expected), "{text}");
    }
}

#[test]
fn timestamps_have_a_named_type_and_start_in_the_year_one() {
    assert_eq!(
        run("type(timestamp(0)) == google.protobuf.Timestamp"),
        Ok(json!(true))
    );
    let earlier = run("timestamp('0001-01-01T00:30:00Z') - duration('1h')");
    assert_eq!(earlier, Err("timestamp overflow".to_owned()));
}
