//! The kinds of metrics and of their targets.

use kontiki_rules::keywords;

keywords! {
    pub(super) enum MetricType {
        ContainerResource,
        External,
        Object,
        Pods,
        Resource,
    }

    pub(super) enum TargetType {
        /// Percent of what the pods request.
        Utilization,
        Value,
        AverageValue,
    }
}

impl MetricType {
    /// The field of a metric that has its details.
    pub(super) fn field(self) -> &'static str {
        match self {
            Self::ContainerResource => "containerResource",
            Self::External => "external",
            Self::Object => "object",
            Self::Pods => "pods",
            Self::Resource => "resource",
        }
    }

    /// Whether it measures a resource that containers request, such as CPU.
    pub(super) fn is_of_resource(self) -> bool {
        matches!(self, Self::Resource | Self::ContainerResource)
    }
}
