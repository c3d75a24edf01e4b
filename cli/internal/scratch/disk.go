package scratch

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Disk is a LUN that is open at all of its portals.
type Disk struct {
	*multipath.Device
	lun api.Scratch
}

// Open logs in to the LUN that s describes. It returns when one path is usable. Commands wait for a path
// until their context ends.
func Open(ctx context.Context, s api.Scratch) (*Disk, error) {
	o := multipath.Options{NoPathTimeout: -1, Session: initiator.Config{InitiatorName: s.Initiator, LogoutTimeout: time.Second}}
	for _, p := range s.Portals {
		o.Paths = append(o.Paths, multipath.Target{Portal: p.Address, IQN: s.Target, LUN: scsi.LUN(s.LUN)})
	}
	dev, err := multipath.Open(ctx, o)
	if err != nil {
		return nil, err
	}
	return &Disk{Device: dev, lun: s}, nil
}

// Node returns the name of the node that serves the disk now, or "no node".
func (d *Disk) Node() string {
	for i, p := range d.Paths() {
		if p.Usable {
			return d.lun.Portals[i].Node
		}
	}
	return "no node"
}

// Interruptions returns how often a path has been lost.
func (d *Disk) Interruptions() (n int) {
	for _, p := range d.Paths() {
		n += p.Losses
	}
	return n
}
