package demo

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/filelock"
	"github.com/blockhouse-san/blockhouse/multipath"
)

// WriteResult is the result of Write.
type WriteResult struct {
	APIVersion string        `json:"apiVersion" yaml:"apiVersion"`
	Writes     uint64        `json:"writes" yaml:"writes"`   // acknowledged writes
	Checked    int           `json:"checked" yaml:"checked"` // blocks that were read back at the end
	Lost       int           `json:"lost" yaml:"lost"`       // checked blocks that lost their last acknowledged write
	Pause      time.Duration `json:"longest_pause_ns" yaml:"longest_pause_ns"`
}

const (
	blockLen         = 4096
	blocks           = 1024 // written in rotation
	writeInterval    = time.Millisecond
	minReportedPause = 300 * time.Millisecond // shortest pause that is reported
	verifyTimeout    = 2 * time.Minute        // includes waiting for the disk to return
)

// Write writes numbered blocks to the demo's second disk, using the portals of all nodes, until ctx
// is done. It then reads back and verifies the acknowledged writes.
func (d *Demo) Write(ctx context.Context) (*WriteResult, error) {
	st, err := d.open()
	if err != nil {
		return nil, err
	}
	lock, err := d.lockWriter()
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if st.Scratch == "" {
		return nil, api.Errorf(api.CodeConflict, "clusteradm demo down",
			"demo write: this demo was created by an older version and has no disk for the write test")
	}
	dev, err := multipath.OpenURL(ctx, st.Scratch, multipath.Options{NoPathTimeout: -1,
		Session: initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:demo-writer", LogoutTimeout: time.Second}})
	if err != nil {
		return nil, fmt.Errorf("demo write: %w", err)
	}
	defer dev.Close()
	w := &writer{d: d, dev: dev, run: rand.Uint64(), acked: make([]uint64, blocks), place: st.Place}
	adm, at := d.invocation()
	d.printf("Writing to one disk through the portals of all three nodes. Kill its node from another terminal:\n  "+
		"%s demo kill %s%s\nPress Ctrl-C to stop writing and verify the data.", adm, w.node(), at)
	if err := w.write(ctx); err != nil {
		return nil, fmt.Errorf("demo write: %w", err)
	}
	d.printf("verifying the acknowledged writes")
	// a second ^C interrupts the check
	rctx, stop := signal.NotifyContext(context.WithoutCancel(ctx), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	rctx, cancel := context.WithTimeout(rctx, verifyTimeout)
	defer cancel()
	return w.check(rctx)
}

// lockWriter keeps out a second writer, which would overwrite the blocks of the first, until the
// returned file is closed. It locks the directory, so that other demo commands can still run.
func (d *Demo) lockWriter() (*os.File, error) {
	dir, err := os.Open(d.Dir)
	if err != nil {
		return nil, fmt.Errorf("demo write: %w", err)
	}
	if err = filelock.Try(dir, filelock.Exclusive); err == nil {
		return dir, nil
	}
	_ = dir.Close()
	if errors.Is(err, filelock.ErrHeld) {
		return nil, api.Errorf(api.CodeConflict, "press Ctrl-C in the terminal of the other command",
			"demo write: another demo write is already running")
	}
	return nil, fmt.Errorf("demo write: lock %s: %w", d.Dir, err)
}

// node returns the name of the node that currently serves the disk.
func (w *writer) node() string {
	m, ok := w.dev.(*multipath.Device)
	if !ok {
		return ""
	}
	for _, x := range m.Paths() {
		for i, n := range nodeNames {
			if x.Usable && strings.HasPrefix(x.Portal, w.place.addr(i)+":") {
				return n
			}
		}
	}
	return "no node"
}

type writer struct {
	d     *Demo
	dev   block.Device
	run   uint64   // distinguishes our blocks from those of an earlier run
	acked []uint64 // number of the newest acknowledged write, by block
	place listenConfig

	mu           sync.Mutex
	n            uint64
	last         time.Time // time of the latest acknowledgment
	longestPause time.Duration
}

// fill fills a block with the run ID and sequence number in every 16 bytes, so that a torn write is
// detected.
func (w *writer) fill(p []byte, seq uint64) {
	for o := 0; o < len(p); o += 16 {
		binary.LittleEndian.PutUint64(p[o:], w.run)
		binary.LittleEndian.PutUint64(p[o+8:], seq)
	}
}

func (w *writer) write(ctx context.Context) error {
	w.last = time.Now()
	var telling sync.WaitGroup
	quit := make(chan struct{})
	telling.Go(func() { w.reportProgress(quit) })
	defer telling.Wait()
	defer close(quit)
	p := make([]byte, blockLen)
	for seq := uint64(1); ctx.Err() == nil; seq++ {
		b := int64(seq % blocks)
		w.fill(p, seq)
		if err := w.dev.WriteAt(ctx, p, b*blockLen, 0); ctx.Err() != nil {
			// The interrupted write may or may not have happened, so do not check this block.
			w.acked[b] = 0
			return nil
		} else if err != nil {
			return err
		}
		w.acked[b] = seq
		now := time.Now()
		w.mu.Lock()
		pause := now.Sub(w.last)
		w.n, w.last, w.longestPause = seq, now, max(w.longestPause, pause)
		w.mu.Unlock()
		if pause >= minReportedPause {
			w.printf("%s serves the disk; I/O paused for %s", w.node(), pause.Round(10*time.Millisecond))
		}
		time.Sleep(writeInterval)
	}
	return nil
}

func (w *writer) printf(format string, a ...any) {
	w.d.printf(time.Now().Format(time.TimeOnly)+"  "+format, a...)
}

// reportProgress prints the progress every two seconds.
func (w *writer) reportProgress(quit <-chan struct{}) {
	t := time.NewTicker(2 * time.Second)
	defer t.Stop()
	for {
		select {
		case <-quit:
			return
		case <-t.C:
		}
		w.mu.Lock()
		n, idle := w.n, time.Since(w.last)
		w.mu.Unlock()
		if idle < minReportedPause {
			w.printf("%d writes acknowledged; %s serves the disk", n, w.node())
		} else {
			w.printf("%d writes acknowledged; the next write has been waiting for %s", n, idle.Round(100*time.Millisecond))
		}
	}
}

// check reads back and verifies the acknowledged writes.
func (w *writer) check(ctx context.Context) (*WriteResult, error) {
	out := &WriteResult{APIVersion: api.Version, Writes: w.n, Pause: w.longestPause}
	got, want := make([]byte, blockLen), make([]byte, blockLen)
	for b, seq := range w.acked {
		if seq == 0 {
			continue
		}
		if err := w.dev.ReadAt(ctx, got, int64(b)*blockLen); err != nil {
			return out, fmt.Errorf("demo write: read back block %d: %w", b, errors.Join(err, ctx.Err()))
		}
		w.fill(want, seq)
		out.Checked++
		if !bytes.Equal(got, want) {
			out.Lost++
		}
	}
	return out, nil
}
