// YCSB's workloads A, B, C and F on a server that speaks Redis' protocol, or on etcd with db=etcd, by go-ycsb.
//
//	go run . ADDRESS WORKLOADS [NAME=VALUE ...]
//
// WORKLOADS are letters, run one after another on rows that are written first. NAME=VALUE sets a property of
// go-ycsb, such as threadcount=50, recordcount=100000 or redis.datatype=string. It prints one JSON line for the
// load and for each workload, and ends with 1 if an operation failed or a row was not read whole: go-ycsb's own
// client drops errors of HMGET.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	_ "github.com/pingcap/go-ycsb/db/redis"
	"github.com/pingcap/go-ycsb/pkg/client"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	"github.com/pingcap/go-ycsb/pkg/ycsb"
)

// What a workload does, by go-ycsb's names; an update writes one field of ten.
var workloads = map[string]map[string]string{
	"a": {"readproportion": "0.5", "updateproportion": "0.5"},
	"b": {"readproportion": "0.95", "updateproportion": "0.05"},
	"c": {"readproportion": "1", "updateproportion": "0"},
	"f": {"readproportion": "0.5", "updateproportion": "0", "readmodifywriteproportion": "0.5"},
}

const defaults = `
db = redis
threadcount = 10
recordcount = 1000
operationcount = 10000
requestdistribution = zipfian
dataintegrity = true
silence = true
`

// checked counts what a database is asked, and what goes wrong.
type checked struct {
	ycsb.DB
	operations, errors atomic.Int64
	first              atomic.Value
}

func (db *checked) note(err error) error {
	db.operations.Add(1)
	if err != nil && db.errors.Add(1) == 1 {
		db.first.Store(err.Error())
	}
	return err
}

func (db *checked) Read(ctx context.Context, table, key string, fields []string) (map[string][]byte, error) {
	row, err := db.DB.Read(ctx, table, key, fields)
	for _, field := range fields {
		if err == nil && len(row[field]) == 0 {
			err = fmt.Errorf("%s of %s is missing", field, key)
		}
	}
	return row, db.note(err)
}

func (db *checked) Update(ctx context.Context, table, key string, values map[string][]byte) error {
	return db.note(db.DB.Update(ctx, table, key, values))
}

func (db *checked) Insert(ctx context.Context, table, key string, values map[string][]byte) error {
	return db.note(db.DB.Insert(ctx, table, key, values))
}

// run does one phase and says whether all of it succeeded.
func run(name string, own map[string]string, address string, given []string) (bool, error) {
	settings := properties.MustLoadString(defaults)
	settings.MustSet("redis.addr", address)
	settings.MustSet("etcd.endpoints", address)
	for key, value := range own {
		settings.MustSet(key, value)
	}
	for _, pair := range given {
		key, value, found := strings.Cut(pair, "=")
		if !found {
			return false, fmt.Errorf("%q is not NAME=VALUE", pair)
		}
		settings.MustSet(key, value)
	}
	// A zipfian draw may be one past the last row, so one more is written.
	if name == "load" {
		settings.MustSet("recordcount", strconv.Itoa(settings.MustGetInt("recordcount")+1))
	}
	measurement.InitMeasure(settings)
	workload, err := ycsb.GetWorkloadCreator("core").Create(settings)
	if err != nil {
		return false, err
	}
	defer workload.Close()
	creator := ycsb.GetDBCreator(settings.MustGetString("db"))
	if creator == nil {
		return false, fmt.Errorf("db must be redis or etcd")
	}
	database, err := creator.Create(settings)
	if err != nil {
		return false, err
	}
	defer database.Close()
	db := &checked{DB: database}
	start := time.Now()
	client.NewClient(settings, workload, db).Run(context.Background())
	seconds := time.Since(start).Seconds()
	result := map[string]any{
		"workload":   name,
		"operations": db.operations.Load(),
		"errors":     db.errors.Load(),
		"ops_per_s":  float64(db.operations.Load()) / seconds,
	}
	if first := db.first.Load(); first != nil {
		result["first_error"] = first
	}
	return db.errors.Load() == 0, json.NewEncoder(os.Stdout).Encode(result)
}

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: ycsb ADDRESS WORKLOADS [NAME=VALUE ...]")
		os.Exit(2)
	}
	names := append([]string{"load"}, strings.Split(strings.ToLower(os.Args[2]), "")...)
	succeeded := true
	for _, name := range names {
		own, known := workloads[name]
		if name == "load" {
			own, known = map[string]string{"dotransactions": "false"}, true
		}
		if !known {
			fmt.Fprintf(os.Stderr, "workload %q is none of a, b, c, f\n", name)
			os.Exit(2)
		}
		whole, err := run(name, own, os.Args[1], os.Args[3:])
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		succeeded = succeeded && whole
	}
	if !succeeded {
		os.Exit(1)
	}
}
