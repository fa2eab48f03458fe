//go:build linux

package testcluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"testing"
	"time"
)

// writeCertificate writes one self-signed certificate for all members, and returns a client's configuration.
func writeCertificate(t *testing.T, directory, block string) *tls.Config {
	key := Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "member"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	for _, host := range "1234" {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(block+string(host)))
	}
	certificate := Must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))(t)
	for name, content := range map[string]*pem.Block{
		"/member.pem": {Type: "CERTIFICATE", Bytes: certificate},
		"/member.key": {Type: "PRIVATE KEY", Bytes: Must(x509.MarshalPKCS8PrivateKey(key))(t)},
	} {
		Check(t, os.WriteFile(directory+name, pem.EncodeToMemory(content), 0o600))
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(Must(x509.ParseCertificate(certificate))(t))
	return config
}
