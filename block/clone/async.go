package clone

import (
	"context"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A request for copied chunks goes straight to the inner device. Any other request gets a goroutine,
// because it may wait for another node.

// Starts implements block.Starter.
func (d *Device) Starts() bool { return d.starter != nil && d.starter.Starts() }

// StartsReads implements block.ReadStarter.
func (d *Device) StartsReads() bool { return d.starter != nil && d.starter.StartsReads() }

// Waits implements block.ReadStarter.
func (d *Device) Waits() bool { return !d.chunks.Complete() }

// Push implements block.Starter.
func (d *Device) Push() {
	if d.starter != nil {
		d.starter.Push()
	}
}

// StartRead implements block.ReadStarter.
func (d *Device) StartRead(p []byte, off int64, end block.Ender) {
	if d.direct(off, int64(len(p))) {
		d.starter.StartRead(p, off, end)
		return
	}
	go func() { finish(end, d.ReadAt(block.Vouched(context.Background()), p, off)) }()
}

// StartWrite implements block.Starter.
func (d *Device) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	if d.direct(off, int64(len(p))) {
		d.starter.StartWrite(p, off, fl, end)
		return
	}
	go func() { finish(end, d.WriteAt(context.Background(), p, off, fl)) }()
}

func finish(end block.Ender, err error) {
	end.Ended(err, env.Real{}.Now())
	end.Told()
}
