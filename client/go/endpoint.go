package corestone

import (
	"cmp"
	"context"
	"hash/maphash"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"corestone.example/corestone/internal/hosts"
	"corestone.example/corestone/internal/wire"
)

type endpoint struct {
	network string // tcp or unix
	name    string // HOST:PORT, or a path
	secure  bool
}

// A target is one address of an endpoint.
type target struct {
	endpoint
	address string
}

func parseEndpoint(text string, hasTLS bool) (endpoint, error) {
	if scheme, rest, _ := strings.Cut(text, ":"); (scheme == "unix" || scheme == "unixs") && !isPort(rest) {
		if name := strings.TrimPrefix(rest, "//"); name != "" {
			return endpoint{"unix", name, hasTLS || scheme == "unixs"}, nil
		}
	}
	if strings.Contains(text, "@") {
		return endpoint{}, invalid("an endpoint must not contain a user; set Username and Password")
	}
	full := text
	if !strings.Contains(text, "://") {
		full = "//" + text
	}
	if u, err := url.Parse(full); err == nil && u.Host != "" {
		secure, known := map[string]bool{"": hasTLS, "http": false, "https": true}[u.Scheme]
		if port := cmp.Or(u.Port(), "2379"); known && isPort(port) {
			return endpoint{"tcp", net.JoinHostPort(cmp.Or(u.Hostname(), "localhost"), port), secure}, nil
		}
	}
	return endpoint{}, invalid("the endpoint %q is neither HOST:PORT nor an http, https, unix or unixs URL", text)
}

func isPort(text string) bool {
	_, err := strconv.ParseUint(text, 10, 16)
	return err == nil
}

// host returns the name that the member's certificate must have.
func (e endpoint) host() string { return hosts.Of(e.name) }

// prefers compares two names or addresses in the client's own order.
func (c *Client) prefers(a, b string) int {
	if c.config.KeepEndpointOrder {
		return 0
	}
	return cmp.Compare(maphash.String(c.order, a), maphash.String(c.order, b))
}

// resolve returns an endpoint's addresses in the client's order. The family that the resolver prefers stays first.
func (c *Client) resolve(ctx context.Context, e endpoint) (targets []target, err error) {
	if e.network == "unix" {
		return []target{{e, e.name}}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(e.name)
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if len(addresses) > 0 && !c.config.KeepEndpointOrder {
		isV6 := strings.Contains(addresses[0], ":")
		family := func(address string) int64 { return wire.Flags(strings.Contains(address, ":") != isV6) }
		slices.SortFunc(addresses, func(a, b string) int { return cmp.Or(cmp.Compare(family(a), family(b)), c.prefers(a, b)) })
	}
	for _, address := range addresses {
		targets = append(targets, target{e, net.JoinHostPort(address, port)})
	}
	return targets, err
}

// suggested parses URLs that a member has sent. A client that uses TLS ignores those without it.
func (c *Client) suggested(urls ...string) (endpoints []endpoint) {
	secure := false
	for _, e := range *c.endpoints.Load() {
		secure = secure || e.secure
	}
	for _, text := range urls {
		if e, err := parseEndpoint(text, secure); err == nil && (e.secure || !secure) {
			endpoints = append(endpoints, e)
		}
	}
	return endpoints
}
