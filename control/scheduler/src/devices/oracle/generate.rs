//! Small clusters in which all features of the allocator meet.

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{
    Device, DeviceCapacity, ResourceClaim, ResourceSlice, ResourceSliceSpec,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Question;

/// This is not `rand`, whose sequences may change, and the recorded answers with them.
pub(super) struct Dice(pub u64);

/// The nodes that can use a device, or all devices of a slice.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Reach {
    node_name: Option<String>,
    node_selector: Option<NodeSelector>,
    all_nodes: Option<bool>,
}

impl Reach {
    fn into_spec(self) -> ResourceSliceSpec {
        ResourceSliceSpec {
            node_name: self.node_name,
            node_selector: self.node_selector,
            all_nodes: self.all_nodes,
            ..ResourceSliceSpec::default()
        }
    }
}

/// Reads a value that is shorter to write as JSON.
pub(super) fn typed<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).unwrap()
}

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        ((self.0 ^ self.0 >> 22) >> 24) as usize % end
    }

    fn one_in(&mut self, many: usize) -> bool {
        self.below(many) == 0
    }

    fn any(&mut self, choices: Value) -> Value {
        choices[self.below(choices.as_array().unwrap().len())].clone()
    }

    fn rarely(&mut self, many: usize, choices: Value) -> Value {
        if self.one_in(many) {
            self.any(choices)
        } else {
            Value::Null
        }
    }

    fn up_to<T>(&mut self, most: usize, mut one: impl FnMut(&mut Self, usize) -> T) -> Vec<T> {
        (0..=self.below(most))
            .map(|index| one(self, index))
            .collect()
    }

    /// A question without claims.
    pub(super) fn cluster(&mut self) -> Question {
        let pools = 0..2 + self.below(3);
        question(pools.flat_map(|pool| self.pool(pool)).collect())
    }

    fn pool(&mut self, pool: usize) -> Vec<ResourceSlice> {
        let has_counters = self.one_in(3);
        let mut specs = self.up_to(2, |dice, slice| dice.slice_of_devices(slice, has_counters));

        if has_counters && !self.one_in(25) {
            let mut spec = self.reach().into_spec();
            let counters = json!({"cores": {"value": "4"}, "lanes": {"value": "2"}});
            spec.shared_counters = typed(json!([{"name": "chip", "counters": counters}]));
            specs.push(spec);
        }

        let driver = self.any(json!(["a.example", "a.example", "b.example"]));
        let count = specs.len() + usize::from(self.one_in(25));
        let current = specs.len();
        if self.one_in(8) {
            specs.push(specs[0].clone());
        }

        let slice = |(index, mut spec): (usize, ResourceSliceSpec)| {
            let generation = u8::from(index < current);
            let name = format!("s{}-{pool}-{index}", self.below(10));
            spec.driver = typed(driver.clone());
            spec.pool = typed(
                json!({"name": format!("p{pool}"), "generation": generation, "resourceSliceCount": count}),
            );
            typed(json!({"metadata": {"name": name, "uid": name}, "spec": spec}))
        };
        specs.into_iter().enumerate().map(slice).collect()
    }

    fn slice_of_devices(&mut self, slice: usize, has_counters: bool) -> ResourceSliceSpec {
        let is_per_device = self.one_in(6);
        let mut spec = if is_per_device {
            ResourceSliceSpec {
                per_device_node_selection: Some(true),
                ..ResourceSliceSpec::default()
            }
        } else {
            self.reach().into_spec()
        };

        let prefix = if self.one_in(25) { 0 } else { slice };
        spec.devices = Some(self.up_to(5, |dice, index| {
            let reach = if is_per_device {
                dice.reach()
            } else {
                Reach::default()
            };
            dice.device(format!("d{prefix}{index}"), reach, has_counters)
        }));
        spec
    }

    fn reach(&mut self) -> Reach {
        let labelled = |key, value| {
            let term =
                json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
            json!({"nodeSelector": {"nodeSelectorTerms": [term]}})
        };
        typed(self.any(json!([
            {"nodeName": "node"}, {"nodeName": "node"}, {"nodeName": "other"}, {"allNodes": true},
            labelled("zone", "1"), labelled("zone", "1"), labelled("zone", "2"), labelled("rack", "1"),
        ])))
    }

    fn device(&mut self, name: String, reach: Reach, has_counters: bool) -> Device {
        let taints = json!([
            [{"key": "hot", "value": "very", "effect": "NoSchedule"}],
            [{"key": "hot", "effect": "NoExecute"}],
            [{"key": "old", "effect": "None"}],
        ]);
        let mut device = Device {
            name,
            node_name: reach.node_name,
            node_selector: reach.node_selector,
            all_nodes: reach.all_nodes,
            attributes: typed(json!({
                "pci.example/root": self.any(json!([{"string": "1"}, {"string": "2"}, {"int": 1}])),
                "numa": {"int": self.below(2)},
            })),
            binds_to_node: typed(self.rarely(12, json!([true]))),
            binding_conditions: typed(self.rarely(20, json!([["Attached"]]))),
            taints: typed(self.rarely(6, taints)),
            ..Device::default()
        };

        let mut memory = DeviceCapacity {
            value: typed(self.any(json!(["4Gi", "8Gi"]))),
            request_policy: None,
        };
        if self.one_in(3) {
            device.allow_multiple_allocations = Some(true);
            memory.request_policy = typed(self.any(json!([
                null,
                {"default": "1Gi", "validValues": ["1Gi", "2Gi"]},
                {"default": "2Gi", "validRange": {"min": "1Gi"}},
                {"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "2Gi"}},
                {"default": "1", "validRange": {"min": "250m", "step": "750m"}},
            ])));
        }
        if !self.one_in(6) {
            device.capacity = Some([("memory".to_owned(), memory)].into());
        }

        if has_counters && !self.one_in(5) {
            let counters = self.any(json!([
                {"cores": {"value": "1"}},
                {"cores": {"value": "3"}},
                {"cores": {"value": "500m"}, "lanes": {"value": "1"}},
            ]));
            device.consumes_counters = typed(json!([{"counterSet": "chip", "counters": counters}]));
        }
        device
    }

    pub(super) fn claims(&mut self) -> Vec<ResourceClaim> {
        self.up_to(2, |dice, index| {
            let scopes = json!([null, null, ["r0"], ["r0", "r1"], ["r0/s1", "r1"]]);
            let constraints = json!([
                [{"matchAttribute": "a.example/numa", "requests": dice.any(scopes.clone())}],
                [{"matchAttribute": "pci.example/root", "requests": dice.any(scopes.clone())}],
                [{"distinctAttribute": "pci.example/root", "requests": dice.any(scopes.clone())}],
            ]);
            let config = json!([{"requests": dice.any(scopes), "opaque": opaque("claim")}]);
            let devices = json!({
                "requests": dice.up_to(2, Self::request),
                "constraints": dice.rarely(2, constraints),
                "config": dice.rarely(3, json!([config])),
            });
            claim(&format!("c{index}"), &devices)
        })
    }

    fn request(&mut self, index: usize) -> Value {
        let mut request = json!({"name": format!("r{index}")});
        if self.one_in(3) {
            request["firstAvailable"] = json!(self.up_to(3, |dice, index| {
                let mut one = dice.alternative();
                one["name"] = format!("s{index}").into();
                one
            }));
        } else {
            request["exactly"] = self.alternative();
            request["exactly"]["adminAccess"] = self.rarely(8, json!([true]));
        }
        request
    }

    fn alternative(&mut self) -> Value {
        let memory = self.any(json!(["1100m", "1Gi", "1500Mi", "3Gi", "6Gi"]));
        let expression = self.any(json!([
            "device.attributes[device.driver].numa == 0",
            "device.attributes['a.example'].numa == 1",
            "device.attributes['pci.example'].root != '1'",
            "device.allowMultipleAllocations",
        ]));
        let tolerations = json!([
            [{"operator": "Exists"}],
            [{"key": "hot", "operator": "Equal", "value": "very"}],
            [{"key": "hot", "operator": "Exists", "effect": "NoExecute"}],
        ]);

        json!({
            "deviceClassName": self.any(json!(["any", "any", "a"])),
            "allocationMode": if self.one_in(12) { "All" } else { "ExactCount" },
            "count": if self.one_in(100) { json!(33) } else { self.any(json!([1, 1, 1, 2, 3])) },
            "selectors": self.rarely(3, json!([[{"cel": {"expression": expression}}]])),
            "tolerations": self.rarely(4, tolerations),
            "capacity": self.rarely(3, json!([{"requests": {"memory": memory}}])),
        })
    }
}

/// One device, and a claim for it with this selector.
pub(super) fn selection(expression: &str) -> Question {
    let attributes = json!({
        "numa": {"int": 1},
        "fast": {"bool": true},
        "version": {"version": "1.2.0"},
        "pci.example/root": {"string": "pci0"},
    });
    let device =
        json!({"name": "d", "attributes": attributes, "capacity": {"memory": {"value": "4Gi"}}});
    let mut request = exactly("r", 1);
    request["exactly"]["selectors"] = json!([{"cel": {"expression": expression}}]);

    let mut question = on_one_slice(&[device], &json!({"requests": [request]}));
    question.selector = Some(expression.to_owned());
    question
}

pub(super) fn on_one_slice(devices: &[Value], wanted: &Value) -> Question {
    let pool = json!({"name": "p", "resourceSliceCount": 1});
    let spec = json!({"driver": "a.example", "nodeName": "node", "pool": pool, "devices": devices});
    let slice = typed(json!({"metadata": {"name": "s"}, "spec": spec}));
    Question {
        claims: vec![claim("c", wanted)],
        ..question(vec![slice])
    }
}

fn question(slices: Vec<ResourceSlice>) -> Question {
    Question {
        node: typed(node()),
        classes: typed(classes()),
        slices,
        claims: Vec::new(),
        held: Vec::new(),
        selector: None,
    }
}

pub(super) fn exactly(name: &str, count: usize) -> Value {
    json!({"name": name, "exactly": {"deviceClassName": "any", "allocationMode": "ExactCount", "count": count}})
}

fn claim(name: &str, devices: &Value) -> ResourceClaim {
    typed(json!({"metadata": {"name": name}, "spec": {"devices": devices}}))
}

fn node() -> Value {
    json!({"metadata": {"name": "node", "labels": {"zone": "1", "rack": "1"}}})
}

fn classes() -> Value {
    let selectors = json!([{"cel": {"expression": "device.driver == 'a.example'"}}]);
    json!([
        {"metadata": {"name": "any"}},
        {"metadata": {"name": "a"}, "spec": {"selectors": selectors, "config": [{"opaque": opaque("class")}]}},
    ])
}

fn opaque(source: &str) -> Value {
    json!({"driver": "a.example", "parameters": {"from": source}})
}
