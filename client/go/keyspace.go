package corestone

import (
	"context"
	"fmt"
	"time"

	"corestone.example/corestone/internal/wire"
)

// KeyspaceOptions describe a keyspace. A quota or a retention of 0 follows the members' flags,
// and a negative one is unlimited.
type KeyspaceOptions struct {
	Shards     int   // at most 256; 0 means 1
	QuotaBytes int64 // for each shard
	// One of these says how much history automatic compaction keeps.
	RetainFor       time.Duration
	RetainRevisions int64
}

// A Keyspace is an independent store within a cluster.
type Keyspace struct {
	Name string
	ID   uint64 // differs after the name was dropped and created again
	KeyspaceOptions
}

var errKeyspaceName = invalid("a keyspace name has 1 to 32 lowercase letters, digits and dashes, and starts with a letter")

// CreateKeyspace returns once each shard of the new keyspace has a leader. Like Keyspaces and
// DropKeyspace, it needs a client of the default keyspace, and with authentication the role root.
func (c *Client) CreateKeyspace(ctx context.Context, name string, options KeyspaceOptions) error {
	switch {
	case !wire.IsText(name):
		return errKeyspaceName
	case options.Shards < 0 || options.Shards > shardsMax:
		return invalid("a keyspace has 1 to %d shards", shardsMax)
	case options.RetainFor != 0 && options.RetainRevisions != 0:
		return invalid("a keyspace cannot have both RetainFor and RetainRevisions")
	}
	created, err := invoke(ctx, c, createKeyspaceCall(name, options), (*decoder).keyspaces)
	for _, keyspace := range created {
		if err := c.awaitLeaders(ctx, keyspace); err != nil {
			return outcomeUnknown(fmt.Errorf("corestone: the keyspace %q was created, but does not serve yet: %w", name, err))
		}
	}
	return err
}

func (c *Client) awaitLeaders(ctx context.Context, keyspace Keyspace) error {
	ctx, cancel := within(ctx, c.ctx)
	defer cancel(nil)
	for pauses := (backoff{}); sleep(ctx, pauses.next()); {
		s := c.newSearch(target{})
		s.site.keyspace, s.site.keyspaceID, s.site.shards = keyspace.Name, keyspace.ID, 0
		if conn, err := s.run(ctx); err == nil {
			if conn.close(); conn.trouble() == noTrouble {
				return nil
			}
		} else if refusalIn(err).Code != 0 {
			return err
		}
	}
	return causeOf(ctx)
}

// Keyspaces lists the keyspaces of the cluster.
func (c *Client) Keyspaces(ctx context.Context) ([]Keyspace, error) {
	return invoke(ctx, c, newCall(wire.KeyspaceList, read, 0), (*decoder).keyspaces)
}

// DropKeyspace deletes a keyspace with all its keys, leases and users. This cannot be undone. Its
// clients fail from then on, even if the name is used again.
func (c *Client) DropKeyspace(ctx context.Context, name string) error {
	if !wire.IsText(name) {
		return errKeyspaceName
	}
	_, err := invoke(ctx, c, dropKeyspaceCall(name), (*decoder).header)
	return err
}
