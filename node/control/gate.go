package control

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
)

// A node with the state of an older release waits at a migration.Gate before it opens its member. This
// file serves the local socket and the API port meanwhile.

// inspectLog reads the cluster format at the end of the Raft log, and sets d.gate if it is too old. This
// process will allocate the given incarnation.
func (d *Daemon) inspectLog(id identity.Identity, incarnation uint64) error {
	state, end, err := raftlog.PreviewOf(d.logConfig(id))
	if err != nil { // opening the member may set this log aside, and otherwise fails with the details
		d.log.Warn("cannot read the cluster format from the Raft log", zap.Error(err))
		return nil
	}
	d.start = migration.ReportOf(state)
	if !migration.Needed(state) {
		return nil
	}
	files, err := pki.LoadFiles(pkiDir(d.cfg))
	if err != nil {
		return fmt.Errorf("load keys: %w", err)
	}
	last, err := lastIncarnation(d.cfg.DataDir)
	if err != nil {
		return err
	}
	st := d.standing.Get()
	gate, err := migration.NewGate(migration.GateConfig{DataDir: d.cfg.DataDir, Identity: id, Clock: d.clock, Log: d.log,
		LastControl: last, Control: incarnation,
		Probe: &quorum.Prober{Files: files, Now: d.clock.Wall, Life: st.Incarnation},
		History: voters.LogReport{Term: end.Term, Index: end.Index, Life: st.Incarnation, Racing: true,
			Members: []string{id.Node}, Other: st.Other, Since: st.Since}}, state)
	d.gate.Store(gate)
	return err
}

// passGate returns when the node may open its member.
func (d *Daemon) passGate(ctx context.Context, o Options) error {
	gate := d.gate.Load()
	if gate == nil {
		return nil
	}
	ln, err := freebind.Listen(ctx, d.cfg.Listen.API)
	if err != nil {
		return fmt.Errorf("listen for the API: %w", err)
	}
	srv := &http.Server{Handler: gatePort(gate), TLSConfig: gate.Probe.Files.ServerTLS("http/1.1"), Protocols: new(http.Protocols),
		ReadTimeout: httpapi.RequestTimeout, MaxHeaderBytes: 64 << 10, ErrorLog: zap.NewStdLog(zap.NewNop())}
	srv.Protocols.SetHTTP1(true)
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := srv.ServeTLS(ln, "", ""); !errors.Is(err, http.ErrServerClosed) {
			d.log.Error("API server failed", zap.Error(err))
		}
	})
	defer serving.Wait()
	defer srv.Close()

	// Waiting is a regular state, in which the service manager must not end the process.
	d.start, err = gate.Wait(ctx, func() {
		o.ready()
		o.alive()
	})
	if err != nil {
		return err
	}
	if st := d.standing.Get(); st.Phase == race.Voting && st.Other == nil { // as in quorum.CheckPeers
		d.standing.SetLater(gate.LaterHistory())
	}
	d.mayMigrate = true
	d.gate.Store(nil)
	return nil
}

// gatePort returns the handler of the API port of a waiting node, which serves only probes. It must
// report its history, or the nodes that a forced quorum has left behind would form a second cluster (SAFETY §6.13).
func gatePort(gate *migration.Gate) http.Handler {
	return httpapi.Handler(func(r *http.Request) (any, error) {
		if isProbe(r) && gate.Probe.Knows(r.TLS.PeerCertificates) {
			if r.URL.Path == quorum.PathLog {
				return gate.History, nil
			}
			return gate.Report(), nil
		}
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm status, on that node", "the node waits to migrate from an older release")
	})
}

// gateSocket returns the handler of the local socket of a waiting node.
func (d *Daemon) gateSocket(gate *migration.Gate) http.Handler {
	mux := http.NewServeMux()
	mux.Handle(api.RouteGetStatus.Pattern(), httpapi.Handler(func(*http.Request) (any, error) { return gate.Status(), nil }))
	mux.Handle(api.RouteGetUpgrade.Pattern(), httpapi.Handler(func(*http.Request) (any, error) { return gate.Upgrade(), nil }))
	migrate := httpapi.DirectHandler(api.RouteMigrate, func(ctx context.Context, _ api.Principal, q api.Migrate) (api.Done, error) {
		if err := gate.NameStopped(ctx, q.Stopped); err != nil {
			return api.Done{}, err
		}
		return d.awaitMigrated(ctx)
	})
	mux.Handle(api.RouteMigrate.Pattern(),
		d.audit.Around(api.RouteMigrate.Declaration, migrate, access.Origin{Node: d.cfg.Name, Clock: d.clock, Log: d.log}))
	mux.Handle("/", httpapi.Handler(func(*http.Request) (any, error) { return nil, gate.Refusal() }))
	return mux
}

// awaitMigrated waits until the migration that an operator has started is applied on this node.
func (d *Daemon) awaitMigrated(ctx context.Context) (api.Done, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.TimeoutOf(ctx))
	defer cancel()
	for {
		if m := d.member(); m != nil && m.base.Format() >= clusterformat.Oldest {
			return api.Done{APIVersion: api.Version, Index: m.cluster.Index(), Message: fmt.Sprintf("the cluster is migrated to "+
				"format %d; the stopped members follow when they start with this version", clusterformat.Oldest)}, nil
		}
		if d.clock.Sleep(ctx, 20*time.Millisecond) == nil {
			continue
		}
		if gate := d.gate.Load(); gate != nil {
			return api.Done{}, gate.Refusal()
		}
		return api.Done{}, api.Errorf(api.CodeNoQuorum, "start this version on more members; if they are lost, "+
			"run clusteradm cluster recover", "the stopped members are recorded, but the migration waits for a quorum")
	}
}
