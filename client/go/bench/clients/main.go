// Clients measures the rate of puts and this process's CPU time per put, with etcd's client, the
// adapter and the Go client in alternation. It overwrites the keys with the prefix "bench/".
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"corestone.example/corestone"
	"corestone.example/corestone/etcdadapter"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	endpoints  = flag.String("endpoints", "", "the members' client URLs, separated by commas")
	goroutines = flag.Uint("goroutines", 256, "the number of concurrent puts")
	valueSize  = flag.Uint("value-size", 256, "in bytes")
	duration   = flag.Duration("duration", 5*time.Second, "of one measurement")
	rounds     = flag.Uint("rounds", 5, "the number of measurements, of which the medians are printed")
)

const keysPerGoroutine = 256

type contender struct {
	name         string
	put          func(ctx context.Context, key string) error
	rates, costs []float64
}

func main() {
	log.SetFlags(0)
	if flag.Parse(); *endpoints == "" || *goroutines == 0 || *rounds == 0 || *duration <= 0 {
		log.Fatal("give -endpoints, and no count or duration of 0; see -help")
	}
	urls, value := strings.Split(*endpoints, ","), make([]byte, *valueSize)
	config, text := clientv3.Config{Endpoints: urls, DialTimeout: 10 * time.Second}, string(value)
	native, nativeErr := corestone.Connect(context.Background(), corestone.Config{Endpoints: urls})
	etcd, etcdErr := clientv3.New(config)
	adapted, adaptedErr := etcdadapter.New(config)
	if err := cmp.Or(nativeErr, etcdErr, adaptedErr); err != nil {
		log.Fatal(err)
	}
	contenders := []*contender{
		{name: "etcd's client", put: func(ctx context.Context, key string) error { return errorOf(etcd.Put(ctx, key, text)) }},
		{name: "The adapter", put: func(ctx context.Context, key string) error { return errorOf(adapted.Put(ctx, key, text)) }},
		{name: "The Go client", put: func(ctx context.Context, key string) error {
			return errorOf(native.Put(ctx, corestone.PutRequest{Key: key, Value: value}))
		}},
	}
	for range *rounds {
		for _, c := range contenders {
			c.measure()
		}
	}
	fmt.Println("| Client | Puts per second | Ratio | Client CPU per put | Ratio |\n|---|---|---|---|---|")
	for _, c := range contenders {
		rate, cost, base := median(c.rates), median(c.costs), contenders[0]
		fmt.Printf("| %s | %.0f | %.2f | %.2f µs | %.3f |\n", c.name, rate, rate/median(base.rates), cost, cost/median(base.costs))
	}
}

// measure gives each goroutine a context that can be cancelled, as programs do.
func (c *contender) measure() {
	keys := make([]string, *goroutines*keysPerGoroutine)
	for i := range keys {
		keys[i] = fmt.Sprintf("bench/%010d", i)
	}
	var puts atomic.Int64
	var isOver atomic.Bool
	var workers sync.WaitGroup
	runtime.GC()
	began, cpuBefore := time.Now(), cpuTime()
	for own := range slices.Chunk(keys, keysPerGoroutine) {
		workers.Go(func() {
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			defer time.AfterFunc(*duration+time.Minute, cancel).Stop()
			count := 0
			for ; !isOver.Load(); count++ {
				if err := c.put(ctx, own[count%len(own)]); err != nil {
					log.Fatalf("%s: %v", c.name, err)
				}
			}
			puts.Add(int64(count))
		})
	}
	time.Sleep(*duration)
	isOver.Store(true)
	workers.Wait()
	c.rates = append(c.rates, float64(puts.Load())/time.Since(began).Seconds())
	c.costs = append(c.costs, float64((cpuTime()-cpuBefore).Microseconds())/float64(puts.Load()))
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func errorOf[T any](_ T, err error) error { return err }
