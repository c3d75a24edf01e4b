package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/test/bench/floor"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// serveFloor is one process of the floor. Its arguments are its file and, for the primary, the
// addresses of the secondaries. It exits when its stdin closes.
func serveFloor(args []string) error {
	if len(args) == 0 {
		return errors.New("usage: bench floor FILE [SECONDARY...]")
	}
	var secondaries []netip.AddrPort
	for _, a := range args[1:] {
		addr, err := netip.ParseAddrPort(a)
		if err != nil {
			return err
		}
		secondaries = append(secondaries, addr)
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	return floor.Serve(args[0], secondaries, func(addr netip.AddrPort) error {
		return json.NewEncoder(os.Stdout).Encode(served{Portal: addr.String()})
	})
}

// floorGroup is a running floor with three replicas.
type floorGroup struct {
	procs  []*proc // procs has the primary first.
	target load.Target
}

// startFloor starts a floor on preallocated files in dir.
func startFloor(self []string, dir string, size int64) (*floorGroup, error) {
	f := &floorGroup{}
	for i := 3; i >= 1; i-- {
		path := filepath.Join(dir, fmt.Sprint("floor", i))
		args := []string{"floor", path}
		if i == 1 {
			args = append(args, f.procs[0].portal, f.procs[1].portal)
		}
		var p *proc
		err := preallocate(path, wholeFile(size))
		if err == nil {
			p, err = startSelf(self, args...)
		}
		if err != nil {
			f.stop()
			return nil, err
		}
		f.procs = slices.Insert(f.procs, 0, p)
	}
	f.target = load.Target{Portal: f.procs[0].portal, IQN: "iqn.2026-01.org.blockhouse:floor", Size: size}
	return f, nil
}

func (f *floorGroup) pids() (pids []int) {
	for _, p := range f.procs {
		pids = append(pids, p.pid())
	}
	return pids
}

// stop stops the processes, and prints the messages of those that failed.
func (f *floorGroup) stop() {
	for _, p := range f.procs {
		if err := p.stop(); err != nil {
			fmt.Fprintf(os.Stderr, "floor: %v: %s\n", err, p.log.String())
		}
	}
}
