//shim:for k8s.io/apiserver/pkg/registry/rest

package rest

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
)

func FillObjectMetaSystemFields(object metav1.Object) {
	object.SetUID(uuid.NewUUID())
	object.SetCreationTimestamp(metav1.Now())
}
