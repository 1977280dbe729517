//! Registries that have copies of another one's images.

use std::str::FromStr;

use super::reference::Reference;

#[derive(Clone, Debug)]
pub struct Mirror {
    registry: String,
    /// Replaces the registry in an image's name.
    prefix: String,
}

impl Mirror {
    /// The image's name at the mirror, if it is of the mirrored registry.
    pub fn locate(&self, image: &Reference) -> Option<Reference> {
        let name = image.to_string();
        let path = name.strip_prefix(&self.registry)?.strip_prefix('/')?;
        Reference::parse(&format!("{}/{path}", self.prefix)).ok()
    }
}

impl FromStr for Mirror {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (registry, prefix) = text
            .split_once('=')
            .ok_or("expected REGISTRY=HOST[:PORT][/PATH]")?;
        for part in [registry, prefix] {
            // A host without dot or port would be taken for a user of the default registry.
            let name = format!("{part}/team/app");
            if !Reference::parse(&name).is_ok_and(|parsed| parsed.name() == name) {
                return Err(format!(
                    "{part:?} is not HOST[:PORT][/PATH], as in the name of an image"
                ));
            }
        }

        Ok(Self {
            registry: registry.to_owned(),
            prefix: prefix.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_images_of_the_mirrored_registry_are_located() {
        let mirror: Mirror = "a.example=b.example:5000/a".parse().unwrap();
        let locate = |name| {
            mirror
                .locate(&Reference::parse(name).unwrap())
                .map(|found| found.to_string())
        };
        assert_eq!(locate("a.example/app:1").unwrap(), "b.example:5000/a/app:1");
        assert_eq!(locate("a.example.org/app:1"), None);

        for invalid in [
            "a.example",
            "a.example=https://b.example",
            "a.example=b",
            "=b.example",
        ] {
            let error = invalid.parse::<Mirror>().unwrap_err();
            assert!(error.contains("HOST[:PORT][/PATH]"), "{invalid}: {error}");
        }
    }
}
