package etcdadapter

import (
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"

	"google.golang.org/grpc"
)

// harmlessOptions only tune gRPC's own connections. The others decide where a call goes, as whom,
// or who sees it.
var harmlessOptions = []string{
	"WithBlock", "WithReturnConnectionError", "FailOnNonTempDialError", "WithTimeout", "WithIdleTimeout", "WithInsecure",
	"WithKeepaliveParams", "WithConnectParams", "withBackoff", "WithDisableRetry", "WithMaxCallAttempts",
	"WithReadBufferSize", "WithWriteBufferSize", "WithSharedWriteBuffer", "WithInitialWindowSize", "WithInitialConnWindowSize",
	"WithStaticStreamWindowSize", "WithStaticConnWindowSize", "WithMaxHeaderListSize", "WithDefaultCallOptions",
	"WithCompressor", "WithDecompressor", "WithUserAgent", "WithNoProxy", "WithLocalDNSResolution",
	"WithDefaultServiceConfig", "WithDisableServiceConfig", "WithDisableHealthCheck", "WithChannelzParentID",
}

func checkDialOptions(options []grpc.DialOption) error {
	for _, option := range options {
		if name := nameOf(option); !slices.Contains(harmlessOptions, name) {
			return fmt.Errorf("etcdadapter: the dial option %s would apply only to the few calls that use gRPC; "+
				"remove it, or use clientv3.New", name)
		}
	}
	return nil
}

// nameOf returns the function that has made an option. gRPC hides all but the name of the option's
// closure, such as grpc.WithBlock.func1. Any other form gives the name of the type, which is refused.
func nameOf(option grpc.DialOption) string {
	v := reflect.Indirect(reflect.ValueOf(option))
	if v.Kind() == reflect.Struct && v.NumField() == 1 && v.Field(0).Kind() == reflect.Func {
		if parts := strings.Split(runtime.FuncForPC(v.Field(0).Pointer()).Name(), "."); len(parts) > 1 {
			return parts[len(parts)-2]
		}
	}
	return fmt.Sprintf("%T", option)
}
