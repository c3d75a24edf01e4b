package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/scratch"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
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
	blocks         = 1024 // written in rotation
	writeInterval  = time.Millisecond
	reportInterval = 2 * time.Second
	verifyTimeout  = 2 * time.Minute // includes waiting for the disk to return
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
	disk, err := openDisk(ctx, st.Scratch, st.Place)
	if err != nil {
		return nil, fmt.Errorf("demo write: %w", err)
	}
	defer disk.Close()
	adm, at := d.invocation()
	d.printf("Writing to one disk through the portals of all three nodes. Kill its node from another terminal:\n  "+
		"%s demo kill %s%s\nPress Ctrl-C to stop writing and verify the data.", adm, disk.Node(), at)
	report := scratch.Reporter{Node: disk.Node, Print: d.printf, Every: reportInterval}
	w := &scratch.Writer{Disk: disk, Record: scratch.NewRecord(blocks), Interval: writeInterval, OnPause: report.Pause}
	if err := report.Run(ctx, w); err != nil {
		return nil, fmt.Errorf("demo write: %w", err)
	}
	d.printf("verifying the acknowledged writes")
	ctx, cancel := scratch.AfterInterrupt(ctx, verifyTimeout)
	defer cancel()
	checked, err := w.Verify(ctx)
	if err != nil {
		return nil, fmt.Errorf("demo write: %w", errors.Join(err, ctx.Err()))
	}
	return &WriteResult{APIVersion: api.Version, Writes: w.Record.Writes, Checked: checked, Lost: int(w.Record.LostWrites()),
		Pause: w.Record.LongestPause}, nil
}

// openDisk opens the LUN of a URL that lists one portal of each node.
func openDisk(ctx context.Context, url string, place listenConfig) (*scratch.Disk, error) {
	paths, err := multipath.ParseURL(url)
	if err != nil {
		return nil, err
	}
	lun := api.Scratch{Target: paths[0].Target, LUN: int(paths[0].LUN), Initiator: "iqn.2026-11.io.blockhouse:demo-writer"}
	for _, p := range paths {
		for i, name := range nodeNames {
			if p.Portal.Host == place.addr(i) {
				lun.Portals = append(lun.Portals, api.ScratchPortal{Node: name, Address: p.Portal.String()})
			}
		}
	}
	return scratch.Open(ctx, lun)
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
