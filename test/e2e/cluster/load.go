package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

// ioPatience limits the waits for a volume. It only stops a hanging test.
const ioPatience = 90 * time.Second

// OpenLUN opens a LUN through the portals of all nodes, and closes it when the test finishes.
func (c *Cluster) OpenLUN(iqn string, lun int) *multipath.Device {
	c.t.Helper()
	opts := multipath.Options{
		NoPathTimeout: ioPatience,
		Session:       initiator.Config{InitiatorName: fmt.Sprint("iqn.2026-11.io.blockhouse:client-", lun)},
	}
	for _, n := range c.Nodes {
		opts.Paths = append(opts.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: iqn, LUN: scsi.LUN(lun)})
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), ioPatience)
	defer cancel()
	var dev *multipath.Device
	c.Wait("the LUN opens", ioPatience, func() (bool, string) {
		var err error
		dev, err = multipath.Open(ctx, opts)
		return err == nil, fmt.Sprint(err)
	})
	c.t.Cleanup(func() { _ = dev.Close() })
	return dev
}

// WaitInSync waits until the node reports that the volume has a primary and the given number of
// in-sync replicas.
func (n *Node) WaitInSync(volume string, replicas int) (v api.Volume) {
	n.c.t.Helper()
	n.c.Wait(fmt.Sprintf("%d replicas of %s are in sync", replicas, volume), ioPatience, func() (bool, string) {
		s, err := n.Status()
		i := slices.IndexFunc(s.Volumes, func(v api.Volume) bool { return v.Name == volume })
		if err != nil || s.Stale || i < 0 {
			return false, fmt.Sprint(err, JSON(s))
		}
		v = s.Volumes[i]
		return v.Primary != "" && len(v.ISR) == replicas, JSON(v)
	})
	return v
}

// WaitForIO waits until the client has completed that many more reads and writes without a fault.
func (c *Cluster) WaitForIO(client *ledger.Ledger, operations int) {
	c.t.Helper()
	client.Mark()
	c.Wait("the client completes I/O", ioPatience, func() (bool, string) {
		if wrong := client.Verdict(); len(wrong) > 0 {
			c.t.Fatalf("the client saw a fault:\n%s", strings.Join(wrong, "\n"))
		}
		_, done := client.Since()
		return done >= operations, fmt.Sprintf("%d operations", done)
	})
}
