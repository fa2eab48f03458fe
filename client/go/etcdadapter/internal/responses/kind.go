// Package responses checks what a watch gets besides its events: the kind of each response, and its header.
// The suite of ordinary troubles uses it. See tests/README.md.
package responses

import (
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Unasked is the kind of a response on which a program that takes the first event would panic.
const Unasked = "empty without having asked for progress"

// KindOf names all that a response holds, so that an unusual combination is a kind of its own.
func KindOf(response *clientv3.WatchResponse, asksProgress bool) string {
	var parts []string
	add := func(part string, isPresent bool) {
		if isPresent {
			parts = append(parts, part)
		}
	}
	add("created", response.Created)
	add("events", len(response.Events) > 0)
	add("canceled", response.Canceled)
	add("compacted", response.CompactRevision != 0)
	switch {
	case len(parts) > 0:
		return strings.Join(parts, " and ")
	case asksProgress:
		return "progress"
	default:
		return Unasked
	}
}
