// Ycsb runs a workload of go-ycsb, whose own command cannot load a driver from another module.
//
//	ycsb load|run etcd|corestone WORKLOAD_FILE [PROPERTY=VALUE...]
//
// The driver corestone has the properties corestone.endpoints and corestone.keyspace.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	"github.com/pingcap/go-ycsb/pkg/client"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	"github.com/pingcap/go-ycsb/pkg/prop"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 4 || os.Args[1] != "load" && os.Args[1] != "run" || ycsb.GetDBCreator(os.Args[2]) == nil {
		log.Fatal("usage: ycsb load|run etcd|corestone WORKLOAD_FILE [PROPERTY=VALUE...]")
	}
	p := properties.MustLoadFile(os.Args[3], properties.UTF8)
	p.Merge(properties.MustLoadString(strings.Join(os.Args[4:], "\n")))
	p.MustSet(prop.Command, os.Args[1])
	p.MustSet(prop.DoTransactions, fmt.Sprint(os.Args[1] == "run"))
	measurement.InitMeasure(p)
	workload, err := ycsb.GetWorkloadCreator("core").Create(p)
	if err != nil {
		log.Fatal(err)
	}
	db, err := ycsb.GetDBCreator(os.Args[2]).Create(p)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	began := time.Now()
	client.NewClient(p, workload, client.DbWrapper{DB: db}).Run(context.Background())
	fmt.Println("Seconds:", time.Since(began).Seconds())
	measurement.Output()
}
