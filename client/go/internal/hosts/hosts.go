// Package hosts finds the keyspace that an endpoint's host name stands for.
package hosts

import (
	"fmt"
	"net"
	"path"
	"slices"
	"strings"
)

// Of returns an endpoint's host name. As in etcd's client, that of a Unix socket is its file name.
func Of(endpoint string) string {
	name := path.Base(endpoint)
	if host, _, err := net.SplitHostPort(name); err == nil {
		return host
	}
	return name
}

// Split returns the parts of a host name of the form NAME.keyspace.DOMAIN, and otherwise none.
func Split(host string) (keyspace string, domain []string) {
	if labels := strings.Split(strings.ToLower(host), "."); len(labels) > 2 && labels[1] == "keyspace" {
		return labels[0], labels[2:]
	}
	return "", nil
}

// Check fails unless all endpoints stand for the same keyspace, or all for none. It ignores empty ones.
func Check(endpoints ...string) error {
	first := ""
	for _, endpoint := range endpoints {
		if endpoint = strings.TrimSpace(endpoint); endpoint == "" {
			continue
		}
		if host := Of(endpoint); first == "" {
			first = host
		} else if keyspaceOf(host) != keyspaceOf(first) {
			return fmt.Errorf("the host names %s and %s stand for different keyspaces; give the endpoints of one keyspace", first, host)
		}
	}
	return nil
}

// keyspaceOf returns the keyspace that a host name stands for, if any. Kubernetes gives that form also
// to the names in a namespace or a service that is called keyspace.
func keyspaceOf(host string) string {
	if keyspace, domain := Split(host); !slices.Contains(domain[:min(len(domain), 2)], "svc") {
		return keyspace
	}
	return ""
}
