package lab

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/nbd"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// writingHost is a host that writes to its own part of each LUN. It runs qemu-storage-daemon, which
// exports those parts over NBD and passes on every error, so that the ledgers can run in the test.
type writingHost struct {
	name    string
	ledgers []*ledger.Ledger // by LUN
}

// Each host has hostBlocks blocks of each LUN.
const hostBlocks = 16

// storageDaemon returns the command line that exports part number index of each disk. A disk is a list
// of QEMU's block options.
func storageDaemon(listen string, index int, disks []string) []string {
	const size = hostBlocks * ledger.Unit
	args := []string{"qemu-storage-daemon", "--nbd-server", listen}
	for i, disk := range disks {
		args = append(args, "--blockdev", fmt.Sprintf("driver=raw,node-name=lun%d,offset=%d,size=%d,cache.direct=on,file.%s",
			i, index*size, size, strings.ReplaceAll(disk, ",", ",file.")),
			"--export", fmt.Sprintf("type=nbd,id=lun%[1]d,node-name=lun%[1]d,writable=on", i))
	}
	return args
}

// socketPath returns the path for a Unix socket, which must be short.
func socketPath(t *testing.T) string {
	dir, err := os.MkdirTemp("", "bh-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return filepath.Join(dir, "nbd")
}

// dialer connects to a host's daemon.
type dialer = func(context.Context) (net.Conn, error)

// exportDisks starts the daemon in a guest.
func (g *Guest) exportDisks(ip string, index int, devices []string) dialer {
	var disks []string
	for _, device := range devices {
		disks = append(disks, "driver=host_device,aio=native,locking=off,filename="+device)
	}
	g.Start(strings.Join(storageDaemon("addr.type=inet,addr.host="+ip+",addr.port=10809", index, disks), " "))
	return func(ctx context.Context) (net.Conn, error) { return g.lab.Net.Hub().Dial(ctx, "tcp", ip+":10809") }
}

// startWriters starts a writer for each export of a daemon. A writer verifies each block before it
// overwrites the block, so no lost write goes unnoticed. Every eighth write is flushed.
func (l *Lab) startWriters(t *testing.T, name string, dial dialer, exports int, pause time.Duration) *writingHost {
	h, socket := &writingHost{name: name}, socketPath(t)
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	proxy := testnet.StartProxy(t, listener, dial)
	var writers sync.WaitGroup
	t.Cleanup(writers.Wait)
	for i := range exports {
		var disk *nbd.Client
		testwait.Until(t, name+" exports its disks", 2*time.Minute, func() bool {
			var err error
			disk, err = nbd.Open(t.Context(), nbd.Options{Network: "unix", Addr: socket, Export: fmt.Sprint("lun", i)})
			return err == nil
		})
		t.Cleanup(func() {
			proxy.Reset() // the nodes may be gone by now, and the host would hold its I/O indefinitely
			disk.Close()
		})
		led := ledger.New(disk, hostBlocks)
		led.Mark()
		h.ledgers = append(h.ledgers, led)
		writers.Go(func() {
			p := make([]byte, ledger.Unit)
			for n := 0; t.Context().Err() == nil && led.Read(n%hostBlocks, p) && led.Write(n%hostBlocks, p, n%8 == 0); n++ {
				time.Sleep(pause)
			}
		})
	}
	return h
}

// progress returns the longest pause of the writers of the first LUNs since the last mark, and the operations of each.
func (h *writingHost) progress(luns int) (pause time.Duration, operations []int) {
	for _, led := range h.ledgers[:min(luns, len(h.ledgers))] {
		gap, n := led.Since()
		pause, operations = max(pause, gap), append(operations, n)
	}
	return pause, operations
}

// mark starts a new measurement.
func (h *writingHost) mark() {
	for _, led := range h.ledgers {
		led.Mark()
	}
}

// violations returns the failed operations and the wrong data that the writers have seen.
func (h *writingHost) violations() (all []string) {
	for i, led := range h.ledgers {
		for _, v := range led.Verdict() {
			all = append(all, fmt.Sprintf("%s, LUN %d: %s", h.name, i+1, v))
		}
	}
	return all
}
