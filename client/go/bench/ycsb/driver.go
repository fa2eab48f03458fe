package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"corestone.example/corestone"
	"github.com/magiconair/properties"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// A driver stores records as go-ycsb's driver for etcd does, so that only the client differs: as
// JSON under TABLE:KEY. An update replaces the record, and a read returns all fields.
type driver struct{ client *corestone.Client }

type record = map[string][]byte

func init() { ycsb.RegisterDBCreator("corestone", driver{}) }

func (driver) Create(p *properties.Properties) (ycsb.DB, error) {
	client, err := corestone.Connect(context.Background(), corestone.Config{
		Endpoints: strings.Split(p.GetString("corestone.endpoints", ""), ","),
		Keyspace:  p.GetString("corestone.keyspace", ""),
	})
	return driver{client}, err
}

func (d driver) Close() error                                           { return d.client.Close() }
func (driver) InitThread(ctx context.Context, _, _ int) context.Context { return ctx }
func (driver) CleanupThread(context.Context)                            {}

func (d driver) Read(ctx context.Context, table, key string, _ []string) (record, error) {
	kv, err := d.client.Get(ctx, table+":"+key)
	if err != nil {
		return nil, err
	}
	if !kv.Exists() {
		return nil, fmt.Errorf("the record %s:%s does not exist", table, key)
	}
	return decode(kv)
}

func (d driver) Scan(ctx context.Context, table, first string, count int, _ []string) ([]record, error) {
	response, err := d.client.Range(ctx, corestone.RangeRequest{
		Key: table + ":" + first, End: corestone.PrefixEnd(table + ":"), Limit: int64(count),
	})
	records := make([]record, len(response.KVs))
	for i := 0; i < len(records) && err == nil; i++ {
		records[i], err = decode(response.KVs[i])
	}
	return records, err
}

func (d driver) Insert(ctx context.Context, table, key string, fields record) error {
	value, err := json.Marshal(fields)
	if err == nil {
		_, err = d.client.Put(ctx, corestone.PutRequest{Key: table + ":" + key, Value: value})
	}
	return err
}

func (d driver) Update(ctx context.Context, table, key string, fields record) error {
	return d.Insert(ctx, table, key, fields)
}

func (d driver) Delete(ctx context.Context, table, key string) error {
	_, err := d.client.Delete(ctx, corestone.DeleteRequest{Key: table + ":" + key})
	return err
}

// decode uses a Decoder rather than the cheaper Unmarshal, because the driver for etcd does.
func decode(kv corestone.KeyValue) (fields record, err error) {
	err = json.NewDecoder(bytes.NewReader(kv.Value)).Decode(&fields)
	return fields, err
}
