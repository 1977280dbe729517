package harness

import (
	"slices"
	"strings"
)

// Kontiki takes these as they are.
var passedFlags = []string{
	"--admission-control-config-file",
	"--advertise-address",
	"--audit-log-path",
	"--audit-policy-file",
	"--authentication-config",
	"--authentication-token-webhook-cache-ttl",
	"--authentication-token-webhook-config-file",
	"--authentication-token-webhook-version",
	"--authorization-config",
	"--client-ca-file",
	"--enable-admission-plugins",
	"--service-cluster-ip-range",
}

// Kontiki refuses to turn these off.
var permanentPlugins = []string{
	"MutatingAdmissionPolicy",
	"MutatingAdmissionWebhook",
	"NamespaceLifecycle",
	"ResourceQuota",
	"ValidatingAdmissionPolicy",
	"ValidatingAdmissionWebhook",
}

// Flags are those that a test gives to kube-apiserver, by name.
type Flags map[string]string

// ParseFlags takes `--name=value` and `--name value`.
func ParseFlags(words []string) Flags {
	flags := Flags{}
	for i := 0; i < len(words); i++ {
		name, value, hasValue := strings.Cut(words[i], "=")
		if !hasValue && i+1 < len(words) && !strings.HasPrefix(words[i+1], "-") {
			i++
			value = words[i]
		}

		if earlier := flags[name]; earlier != "" && strings.HasSuffix(name, "-admission-plugins") {
			value = earlier + "," + value
		}
		flags[name] = value
	}
	return flags
}

// Lists reports whether a flag's comma-separated value has this item.
func (f Flags) Lists(name, item string) bool {
	return slices.Contains(strings.Split(f[name], ","), item)
}

// AlwaysAllow is upstream's default.
func (f Flags) allowAll() bool {
	isDefault := f["--authorization-mode"] == "" && f["--authorization-config"] == ""
	return isDefault || f.Lists("--authorization-mode", "AlwaysAllow")
}

// translate returns Kontiki's flags, and logs those that it leaves out.
func (f Flags) translate(t T) []string {
	words := []string{"--service-cluster-ip-range=10.0.0.0/16"}
	for name, value := range f {
		switch {
		case value == "" || name == "--anonymous-auth" || name == "--authorization-mode":
		case slices.Contains(passedFlags, name):
			words = append(words, name+"="+value)
		case name == "--disable-admission-plugins":
			isPermanent := func(plugin string) bool { return slices.Contains(permanentPlugins, plugin) }
			words = append(words, name+"="+strings.Join(slices.DeleteFunc(strings.Split(value, ","), isPermanent), ","))
		default:
			t.Logf("SHIM: left out %s=%s", name, value)
		}
	}

	// Upstream too turns anonymous requests off when it allows everything.
	if f["--authentication-config"] == "" && (f["--anonymous-auth"] == "false" || f.allowAll()) {
		words = append(words, "--authentication-config="+WriteJSON(object{
			"apiVersion": "apiserver.config.k8s.io/v1",
			"kind":       "AuthenticationConfiguration",
			"anonymous":  object{"enabled": false},
		}))
	}
	return words
}
