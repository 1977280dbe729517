//! Small clusters in which all features of the allocator meet.

use serde_json::{Value, json};

/// This is not `rand`, whose sequences may change, and the recorded answers with them.
pub(super) struct Dice(pub u64);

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

    fn up_to(&mut self, most: usize, mut one: impl FnMut(&mut Self, usize) -> Value) -> Vec<Value> {
        (0..=self.below(most))
            .map(|index| one(self, index))
            .collect()
    }

    /// A question without claims.
    pub(super) fn cluster(&mut self) -> Value {
        let slices: Vec<Value> = (0..2 + self.below(3))
            .flat_map(|pool| self.pool(pool))
            .collect();
        json!({"node": node(), "classes": classes(), "slices": slices, "held": []})
    }

    fn pool(&mut self, pool: usize) -> Vec<Value> {
        let has_counters = self.one_in(3);
        let mut specs = self.up_to(2, |dice, slice| {
            let is_per_device = dice.one_in(6);
            let mut spec = if is_per_device {
                json!({"perDeviceNodeSelection": true})
            } else {
                dice.reach()
            };
            let prefix = if dice.one_in(25) { 0 } else { slice };
            spec["devices"] = json!(dice.up_to(5, |dice, index| dice.device(
                &format!("d{prefix}{index}"),
                is_per_device,
                has_counters
            )));
            spec
        });

        if has_counters && !self.one_in(25) {
            let mut spec = self.reach();
            let counters = json!({"cores": {"value": "4"}, "lanes": {"value": "2"}});
            spec["sharedCounters"] = json!([{"name": "chip", "counters": counters}]);
            specs.push(spec);
        }

        let driver = self.any(json!(["a.example", "a.example", "b.example"]));
        let count = specs.len() + usize::from(self.one_in(25));
        let current = specs.len();
        if self.one_in(8) {
            specs.push(specs[0].clone());
        }

        let slice = |(index, mut spec): (usize, Value)| {
            let generation = u8::from(index < current);
            let name = format!("s{}-{pool}-{index}", self.below(10));
            spec["driver"] = driver.clone();
            spec["pool"] = json!({"name": format!("p{pool}"), "generation": generation, "resourceSliceCount": count});
            json!({"metadata": {"name": name, "uid": name}, "spec": spec})
        };
        specs.into_iter().enumerate().map(slice).collect()
    }

    fn reach(&mut self) -> Value {
        let labelled = |key, value| {
            let term =
                json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
            json!({"nodeSelector": {"nodeSelectorTerms": [term]}})
        };
        self.any(json!([
            {"nodeName": "node"}, {"nodeName": "node"}, {"nodeName": "other"}, {"allNodes": true},
            labelled("zone", "1"), labelled("zone", "1"), labelled("zone", "2"), labelled("rack", "1"),
        ]))
    }

    fn device(&mut self, name: &str, is_per_device: bool, has_counters: bool) -> Value {
        let mut device = if is_per_device {
            self.reach()
        } else {
            json!({})
        };
        device["name"] = name.into();
        device["attributes"] = json!({
            "pci.example/root": self.any(json!([{"string": "1"}, {"string": "2"}, {"int": 1}])),
            "numa": {"int": self.below(2)},
        });
        device["bindsToNode"] = self.rarely(12, json!([true]));
        device["bindingConditions"] = self.rarely(20, json!([["Attached"]]));
        device["taints"] = self.rarely(
            6,
            json!([
                [{"key": "hot", "value": "very", "effect": "NoSchedule"}],
                [{"key": "hot", "effect": "NoExecute"}],
                [{"key": "old", "effect": "None"}],
            ]),
        );

        let mut memory = json!({"value": self.any(json!(["4Gi", "8Gi"]))});
        if self.one_in(3) {
            device["allowMultipleAllocations"] = true.into();
            memory["requestPolicy"] = self.any(json!([
                null,
                {"default": "1Gi", "validValues": ["1Gi", "2Gi"]},
                {"default": "2Gi", "validRange": {"min": "1Gi"}},
                {"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "2Gi"}},
                {"default": "1", "validRange": {"min": "250m", "step": "750m"}},
            ]));
        }
        if !self.one_in(6) {
            device["capacity"] = json!({"memory": memory});
        }

        if has_counters && !self.one_in(5) {
            let counters = self.any(json!([
                {"cores": {"value": "1"}},
                {"cores": {"value": "3"}},
                {"cores": {"value": "500m"}, "lanes": {"value": "1"}},
            ]));
            device["consumesCounters"] = json!([{"counterSet": "chip", "counters": counters}]);
        }
        device
    }

    pub(super) fn claims(&mut self) -> Vec<Value> {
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
pub(super) fn selection(expression: &str) -> Value {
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
    question["selector"] = expression.into();
    question
}

pub(super) fn on_one_slice(devices: &[Value], wanted: &Value) -> Value {
    let pool = json!({"name": "p", "resourceSliceCount": 1});
    let spec = json!({"driver": "a.example", "nodeName": "node", "pool": pool, "devices": devices});
    json!({
        "node": node(),
        "classes": classes(),
        "slices": [{"metadata": {"name": "s"}, "spec": spec}],
        "claims": [claim("c", wanted)],
    })
}

pub(super) fn exactly(name: &str, count: usize) -> Value {
    json!({"name": name, "exactly": {"deviceClassName": "any", "allocationMode": "ExactCount", "count": count}})
}

fn claim(name: &str, devices: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": {"devices": devices}})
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
