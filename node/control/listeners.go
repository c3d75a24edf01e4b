package control

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// listening returns the addresses to record in the cluster state. Those of the workers come from the running
// workers, because a restart of the control process does not move their listeners.
func (m *member) listening() members.Addresses {
	return m.d.advertisedFor(m.identity(), m.workers.Listen(m.d.cfg.Listen))
}

// withListenAddresses returns a handler that calls h unless refuseMissingAddress returns an error.
func withListenAddresses[Q any](d *Daemon, h httpapi.Func[Q, api.Done]) httpapi.Func[Q, api.Done] {
	return func(ctx context.Context, who api.Principal, q Q) (api.Done, error) {
		if err := d.refuseMissingAddress(ctx); err != nil {
			return api.Done{}, err
		}
		return h(ctx, who, q)
	}
}

// refuseMissingAddress returns an error if no other node could connect to this one. A member starts
// without its address and waits for it, but before init or join the cause is usually a typing error.
func (d *Daemon) refuseMissingAddress(ctx context.Context) error {
	if d.cfg.Listen.AdvertiseAlt != "" { // the ports also open on the second address
		return nil
	}
	for _, l := range [][2]string{{"listen.api", d.cfg.Listen.API}, {"listen.raft", d.cfg.Listen.Raft}} {
		if freebind.Missing(ctx, l[1]) {
			return api.Errorf(api.CodeRefused, "add the address, or correct "+d.cfgPath+" and run systemctl restart clusterd",
				"cannot listen on %s (%s): this machine does not have the address", l[1], l[0])
		}
	}
	return nil
}
