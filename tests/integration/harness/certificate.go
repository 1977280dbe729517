package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"
)

// CertPEM is the serving certificate of all servers. It is self-signed, and so its own CA.
var CertPEM, keyPEM = selfSigned()

func selfSigned() (cert, key []byte) {
	private := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "localhost"},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().Add(24 * time.Hour),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		DNSNames:    []string{"localhost"},
	}
	der := must(x509.CreateCertificate(rand.Reader, template, template, private.Public(), private))

	cert = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	key = pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: must(x509.MarshalECPrivateKey(private))})
	return cert, key
}

// KeyPairFiles returns new copies, for tests that read or extend a server's files.
func KeyPairFiles() (cert, key string) {
	dir := newCertDir()
	return filepath.Join(dir, "apiserver.crt"), filepath.Join(dir, "apiserver.key")
}

func newCertDir() string {
	dir := tempDir()
	check(os.WriteFile(filepath.Join(dir, "apiserver.crt"), CertPEM, 0o600))
	check(os.WriteFile(filepath.Join(dir, "apiserver.key"), keyPEM, 0o600))
	return dir
}
