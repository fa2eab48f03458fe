package coordination

import (
	"context"
	"fmt"
	"time"

	"corestone.example/corestone"
	tc "corestone.example/corestone/internal/testcluster"
)

const (
	writeInterval = 500 * time.Millisecond
	// A throttled link needs more than a lease's time to live for this.
	bulkSize = 600_000
)

// startServices starts a client at each voter that registers under a lease, writes to each shard,
// and caches the keys of all the others.
func (s *site) startServices() {
	for number, m := range s.cluster.Members[:voters] {
		c := s.connect(tc.Client, m)
		s.register(c, fmt.Sprint("service-", number))
		s.spawn("a cache", func() error { return s.cache(c, number) })
		for _, key := range keysInAllShards(c, fmt.Sprint("cached/writer-", number)) {
			s.spawn(key, func() error { return s.write(c, key) })
		}
	}
}

func keysInAllShards(c *corestone.Client, prefix string) (keys []string) {
	for i := 0; len(keys) < c.Shards(); i++ {
		if key := fmt.Sprint(prefix, "/", i); c.ShardOf(key) == len(keys) {
			keys = append(keys, key)
		}
	}
	return keys
}

// KeepAlive gives the client's view of the lease, and the caches give the cluster's.
func (s *site) register(c *corestone.Client, name string) {
	lease := prepare(s, c.Grant, ttl)
	s.spawn("the lease of "+name, func() error { return c.KeepAlive(s.ctx, lease, nil) })
	for _, key := range keysInAllShards(c, "cached/"+name) {
		s.expectInCaches(key, prepare(s, c.Put, corestone.PutRequest{Key: key, Lease: lease.ID}).Revision)
	}
}

// The reads may take any time, but must not cost the lease.
func (s *site) prepareBulkReads(m *tc.Member) (begin func()) {
	c := s.connect(tc.Client, m)
	s.register(c, "bulk-reader")
	for _, key := range keysInAllShards(c, "bulk") {
		prepare(s, c.Put, corestone.PutRequest{Key: key, Value: make([]byte, bulkSize)})
	}
	return func() { go c.Range(context.Background(), corestone.RangeRequest{Key: "bulk/", End: "bulk0"}) }
}

func (s *site) write(c *corestone.Client, key string) error {
	for count := int64(1); ; count++ {
		s.expect(key, count, 0)
		put, err := insist(s, c.Put, corestone.PutRequest{Key: key})
		if err != nil {
			return err
		}
		s.reach(key, count)
		s.expectInCaches(key, put.Revision)
		time.Sleep(writeInterval)
	}
}

func entry(cache int, key string) string { return fmt.Sprint(key, " in cache ", cache) }

func (s *site) expectInCaches(key string, revision int64) {
	for number := range voters {
		s.expect(entry(number, key), revision, 0)
	}
}

// Nothing is compacted or restored, so the watch must never end.
func (s *site) cache(c *corestone.Client, number int) error {
	versions := map[string]int64{}
	store := func(kv corestone.KeyValue) {
		versions[kv.Key] = kv.Version
		s.reach(entry(number, kv.Key), kv.ModRevision)
	}
	present, err := c.Range(s.ctx, corestone.RangeRequest{Key: "cached/", End: "cached0"})
	if err != nil {
		return err
	}
	for _, kv := range present.KVs {
		store(kv)
	}
	w, err := c.Watch(s.ctx, corestone.WatchRequest{Key: "cached/", End: "cached0", After: present.Cursor})
	for err == nil {
		var response corestone.WatchResponse
		response, err = w.Next()
		for _, e := range response.Events {
			s.require(e.KV.Version == versions[e.KV.Key]+1, "%+v follows version %d", e, versions[e.KV.Key])
			store(e.KV)
		}
	}
	return err
}
