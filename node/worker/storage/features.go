package storage

import (
	"context"
	"net/netip"

	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// feature is a worker feature other than volumes and targets. Run lists the features. All methods
// except report are called from the work goroutine.
type feature interface {
	// configure adds to the desired target configuration. file lists the portals from the node's
	// configuration file.
	configure(want *desired, file []netip.AddrPort, c *target.Config)
	// act does the remaining work after the target has been configured. failure is the error of
	// that step, if any. act does not block, and reports whether it should run again at each lease
	// renewal.
	act(ctx context.Context, want *desired, gate string, failure error) (restless bool)
	// report adds information for the control process, either in an existing field or as the
	// feature's own entry (d.Said.Say, which the leader reads with lease.Said).
	report(d *ipc.StorageDetail)
	// end releases the feature's resources.
	end()
}

// runFeatures calls act on every feature and reports whether any of them needs to run again.
func (w *worker) runFeatures(ctx context.Context, want *desired, gate string, failure error) (restless bool) {
	for _, n := range w.features {
		restless = n.act(ctx, want, gate, failure) || restless
	}
	return restless
}
