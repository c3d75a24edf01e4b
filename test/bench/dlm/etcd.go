//go:build ignore

// Command bench-etcd is the etcd side of the lock benchmark. It runs either a standard etcd member
// or clients that take locks with etcd's concurrency package.
//
//	bench-etcd member FLAGS…    runs etcd itself
//	bench-etcd load ENDPOINT…   executes each JSON document on standard input (see run)
//
// It has its own module file, etcd.mod, because nothing else needs etcd. `make bench-dlm` builds
// it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdmain"

	"github.com/blockhouse-san/blockhouse/test/bench/dlm/rounds"
)

func main() {
	if len(os.Args) > 2 && os.Args[1] == "member" {
		etcdmain.Main(append([]string{"etcd"}, os.Args[2:]...))
		return
	}
	if len(os.Args) < 3 || os.Args[1] != "load" {
		fmt.Fprintln(os.Stderr, "usage: bench-etcd member FLAGS… | load ENDPOINT…")
		os.Exit(2)
	}
	if err := load(context.Background(), os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench-etcd:", err)
		os.Exit(1)
	}
}

// run describes one benchmark run. The clients repeatedly lock and unlock either their own lock or,
// if Hot is set, one shared lock.
type run struct {
	Clients int           `json:"clients"`
	Hot     bool          `json:"hot"`
	For     time.Duration `json:"for"`
}

func load(ctx context.Context, endpoints []string) error {
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 10 * time.Second})
	if err != nil {
		return err
	}
	defer c.Close()

	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var sessions []*concurrency.Session // one per client, as separate applications would have
	for {
		var r run
		if err := in.Decode(&r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		for len(sessions) < r.Clients {
			s, err := concurrency.NewSession(c)
			if err != nil {
				return err
			}
			sessions = append(sessions, s)
		}
		got, err := rounds.Run(ctx, r.Clients, r.For, func(ctx context.Context, i int) error {
			name := "/hot"
			if !r.Hot {
				name = fmt.Sprintf("/lock %d", i)
			}
			m := concurrency.NewMutex(sessions[i], name)
			if err := m.Lock(ctx); err != nil {
				return err
			}
			return m.Unlock(ctx)
		})
		if err != nil {
			return err
		}
		if err := out.Encode(got); err != nil {
			return err
		}
	}
}
