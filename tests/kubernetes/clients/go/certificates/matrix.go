package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
)

// What Kontiki's errors say about the certificates that the manual lists as unsupported.
const smallKey = "2048 bits"

var hosts = []string{"localhost", "aggregated.default.svc"}

// A sample is a chain with its key, and the bundle that should trust it. All are PEM.
type sample struct {
	name, unsupported string
	chain, key, roots []byte
}

// A link describes one certificate.
type link struct {
	x509.Certificate
	key        crypto.Signer
	isVersion1 bool
}

// A recipe has the root first and the leaf last. Each signs the next.
type recipe struct {
	links []*link
	// The index of the certificate in the bundle.
	trusted     int
	unsupported string
	// Changes the issued certificates.
	spoil func(chain [][]byte)
}

func (r *recipe) root() *link   { return r.links[0] }
func (r *recipe) issuer() *link { return r.links[len(r.links)-2] }
func (r *recipe) leaf() *link   { return r.links[len(r.links)-1] }

var keyTypes = map[string]func() crypto.Signer{
	"P-256":    func() crypto.Signer { return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) },
	"P-384":    func() crypto.Signer { return must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader)) },
	"P-521":    func() crypto.Signer { return must(ecdsa.GenerateKey(elliptic.P521(), rand.Reader)) },
	"Ed25519":  func() crypto.Signer { return ed25519.NewKeyFromSeed([]byte(rand.Text() + "padded")) },
	"RSA-1024": func() crypto.Signer { return must(rsa.GenerateKey(rand.Reader, 1024)) },
	"RSA-2048": func() crypto.Signer { return must(rsa.GenerateKey(rand.Reader, 2048)) },
}

func signatures(keyType string) []x509.SignatureAlgorithm {
	switch {
	case keyType == "Ed25519":
		return []x509.SignatureAlgorithm{x509.PureEd25519}
	case strings.HasPrefix(keyType, "P-"):
		return []x509.SignatureAlgorithm{x509.ECDSAWithSHA1, x509.ECDSAWithSHA256, x509.ECDSAWithSHA384, x509.ECDSAWithSHA512}
	case keyType == "RSA-1024":
		return []x509.SignatureAlgorithm{x509.SHA256WithRSA}
	}
	return []x509.SignatureAlgorithm{
		x509.SHA1WithRSA, x509.SHA256WithRSA, x509.SHA384WithRSA, x509.SHA512WithRSA,
		x509.SHA256WithRSAPSS, x509.SHA384WithRSAPSS, x509.SHA512WithRSAPSS,
	}
}

func usages(all ...x509.ExtKeyUsage) func(*link) { return func(l *link) { l.ExtKeyUsage = all } }

func critical(id asn1.ObjectIdentifier, value any) func(*link) {
	return func(l *link) {
		l.ExtraExtensions = []pkix.Extension{{Id: id, Critical: true, Value: must(asn1.Marshal(value))}}
	}
}

// Each is applied to the root, to an intermediate and to the leaf.
var changes = map[string]func(*link){
	"expired":       func(l *link) { l.NotAfter = time.Now().Add(-time.Minute) },
	"not valid yet": func(l *link) { l.NotBefore = time.Now().Add(time.Hour) },
	"version 1":     func(l *link) { l.isVersion1 = true },
	"CA:TRUE":       func(l *link) { l.IsCA = true },
	"CA:FALSE":      func(l *link) { l.IsCA = false },
	"no basic constraints": func(l *link) {
		l.BasicConstraintsValid, l.IsCA = false, false
	},
	"path length 0":        func(l *link) { l.IsCA, l.MaxPathLenZero = true, true },
	"only signs data":      func(l *link) { l.KeyUsage = x509.KeyUsageDigitalSignature },
	"for servers":          usages(x509.ExtKeyUsageServerAuth),
	"for clients":          usages(x509.ExtKeyUsageClientAuth),
	"for anything":         usages(x509.ExtKeyUsageAny),
	"for code":             usages(x509.ExtKeyUsageCodeSigning),
	"unknown and critical": critical(asn1.ObjectIdentifier{1, 2, 3, 4}, 1),
}

// Each is applied to the root and to an intermediate.
var constraints = map[string]func(*link){
	"permits the name":     func(l *link) { l.PermittedDNSDomains = hosts },
	"permits another name": func(l *link) { l.PermittedDNSDomains = []string{"example.org"} },
	"excludes the address": func(l *link) {
		l.ExcludedIPRanges = []*net.IPNet{{IP: net.IP{127, 0, 0, 0}, Mask: net.CIDRMask(8, 32)}}
	},
}

// The leaves that webpki cannot take as they are must still meet every other rule.
var leaves = map[string]func(*link){
	"ordinary":  func(*link) {},
	"CA:TRUE":   changes["CA:TRUE"],
	"version 1": changes["version 1"],
}

func matrix() []sample {
	var samples []sample
	add := func(name string, length int, change func(*recipe)) {
		r := &recipe{}
		for i := range length {
			r.links = append(r.links, newLink(i, i == length-1))
		}
		change(r)
		samples = append(samples, r.issue(name))
	}

	for keyType, generate := range sorted(keyTypes) {
		unsupported := ""
		if keyType == "RSA-1024" {
			unsupported = smallKey
		}
		key := generate()
		add("leaf on "+keyType, 2, func(r *recipe) { r.leaf().key, r.unsupported = key, unsupported })
		for _, algorithm := range signatures(keyType) {
			add(fmt.Sprintf("root on %s signs with %s", keyType, algorithm), 2, func(r *recipe) {
				r.root().key, r.leaf().SignatureAlgorithm, r.unsupported = key, algorithm, unsupported
			})
		}
	}

	for name, change := range sorted(changes) {
		for i, role := range []string{"root", "intermediate", "leaf"} {
			add(role+" "+name, 3, func(r *recipe) { change(r.links[i]) })
		}
		add("self-signed leaf "+name, 1, func(r *recipe) { change(r.leaf()) })
	}

	for kind, change := range sorted(leaves) {
		with := func(name string, length int, more func(*recipe)) {
			add(kind+" leaf, "+name, length, func(r *recipe) { change(r.leaf()); more(r) })
		}
		for name, constrain := range sorted(constraints) {
			with("root "+name, 3, func(r *recipe) { constrain(r.root()) })
			with("intermediate "+name, 3, func(r *recipe) { constrain(r.issuer()) })
		}
		with("trusted itself", 3, func(r *recipe) { r.trusted = 2 })
		with("intermediate trusted", 3, func(r *recipe) { r.trusted = 1 })
		with("intermediate expired", 3, func(r *recipe) { changes["expired"](r.issuer()) })
		with("path too long", 4, func(r *recipe) { r.links[1].MaxPathLenZero = true })
		with("for another host", 2, func(r *recipe) { r.leaf().DNSNames, r.leaf().IPAddresses = []string{"example.org"}, nil })
		with("host only in the common name", 1, func(r *recipe) { r.leaf().DNSNames, r.leaf().IPAddresses = nil, nil })
		with("signature altered", 2, func(r *recipe) {
			r.spoil = func(chain [][]byte) { chain[1][len(chain[1])-1] ^= 1 }
		})
		with("name altered", 2, func(r *recipe) {
			r.spoil = func(chain [][]byte) { chain[1][strings.Index(string(chain[1]), "link 1")] = 'L' }
		})
		with("root of the same name with another key", 2, func(r *recipe) {
			r.spoil = func(chain [][]byte) { other := newLink(0, false); chain[0] = other.signedBy(other) }
		})
	}

	add("leaf with critical policies", 2, func(r *recipe) {
		critical(asn1.ObjectIdentifier{2, 5, 29, 32}, [][]asn1.ObjectIdentifier{{{1, 2, 3}}})(r.leaf())
	})
	add("valid since Go's zero time", 3, func(r *recipe) {
		for _, l := range r.links {
			l.NotBefore = time.Time{}
		}
	})
	add("root that permits the SPIFFE ID and the e-mail address", 3, func(r *recipe) {
		r.root().PermittedURIDomains, r.root().PermittedEmailAddresses = []string{"example.org"}, []string{"example.org"}
		r.leaf().URIs = []*url.URL{{Scheme: "spiffe", Host: "example.org", Path: "/a"}}
		r.leaf().EmailAddresses = []string{"ann@example.org"}
	})
	return samples
}

func sorted[V any](all map[string]V) func(func(string, V) bool) {
	return func(yield func(string, V) bool) {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			if !yield(name, all[name]) {
				return
			}
		}
	}
}

func newLink(index int, isLeaf bool) *link {
	l := &link{key: keyTypes["P-256"]()}
	l.SerialNumber = big.NewInt(int64(index + 1))
	l.Subject = pkix.Name{CommonName: fmt.Sprint("link ", index)}
	l.NotBefore, l.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(2*time.Hour)
	l.BasicConstraintsValid, l.IsCA = true, !isLeaf
	if isLeaf {
		l.DNSNames, l.IPAddresses = hosts, []net.IP{{127, 0, 0, 1}}
	}
	return l
}

func (r *recipe) issue(name string) sample {
	var chain [][]byte
	for i, l := range r.links {
		chain = append(chain, l.signedBy(r.links[max(i-1, 0)]))
	}
	if r.spoil != nil {
		r.spoil(chain)
	}

	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	s := sample{name: name, unsupported: r.unsupported, roots: encode("CERTIFICATE", chain[r.trusted])}
	s.key = encode("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(r.leaf().key)))
	for _, der := range slices.Backward(chain[min(1, len(chain)-1):]) {
		s.chain = append(s.chain, encode("CERTIFICATE", der)...)
	}
	return s
}

func (l *link) signedBy(issuer *link) []byte {
	der := must(x509.CreateCertificate(rand.Reader, &l.Certificate, &issuer.Certificate, l.key.Public(), issuer.key))
	if !l.isVersion1 {
		return der
	}

	// Go writes only version 3. Drop the version and the extensions, and sign again.
	var certificate struct {
		Fields    []asn1.RawValue
		Algorithm asn1.RawValue
		Signature asn1.BitString
	}
	must(asn1.Unmarshal(der, &certificate))
	certificate.Fields = certificate.Fields[1:7]
	digest := sha256.Sum256(must(asn1.Marshal(certificate.Fields)))
	signature := must(issuer.key.Sign(rand.Reader, digest[:], crypto.SHA256))
	certificate.Signature = asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}
	return must(asn1.Marshal(certificate))
}
