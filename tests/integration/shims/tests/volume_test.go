//shim:for k8s.io/kubernetes/test/integration/volume

package volume

// Only a plugin in the controller's process may have a name that starts with kubernetes.io/.
const provisionerPluginName = "example.com/mock-provisioner"
