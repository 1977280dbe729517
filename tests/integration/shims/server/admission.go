//shim:for k8s.io/apiserver/pkg/admission

package admission

import (
	"context"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Interface is all that a test's own plugin can be: one that validates new pods, from a webhook.
type Interface interface {
	Validate(context.Context, Attributes, ObjectInterfaces) error
}

type (
	ValidationInterface = Interface
	ObjectInterfaces    any
	Operation           string
	Attributes          struct{ Kind schema.GroupVersionKind }
)

func (a Attributes) GetKind() schema.GroupVersionKind { return a.Kind }
