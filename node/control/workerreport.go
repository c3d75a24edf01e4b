package control

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// pathWorker is the route on which a control process reports which storage worker runs on its node.
const pathWorker = "/v1/cluster/worker"

// reportWorkerState keeps the cluster's record of this node's storage worker up to date. It
// compares the cluster state with the actual worker, so a lost response, a new leader or a new
// incarnation of the node needs no special handling.
func (m *member) reportWorkerState(ctx context.Context) {
	for {
		_, _, next := m.cluster.Changed()
		var again <-chan time.Time
		q, due, soon := m.workerReport()
		if soon {
			again = time.After(10 * time.Millisecond)
		}
		if due {
			began := m.d.clock.Now()
			err := m.base.ToLeader(ctx, routeWorker.With(q), func() error { _, err := m.setWorker(ctx, q); return err })
			if err == nil {
				m.log.Info("reported the state of the storage worker to the leader",
					zap.String("incarnation", q.Worker), zap.Duration("took", m.d.clock.Now().Sub(began)))
			} else if ctx.Err() == nil {
				m.log.Debug("cannot report the state of the storage worker yet", zap.Error(err))
			}
			// A successful report shows up in the cluster state. If it does not, it is sent again.
			again = time.After(50 * time.Millisecond)
			if err == nil {
				again = time.After(m.d.cfg.Times().TTL / 4)
			}
		}
		select {
		case <-next:
		case <-again:
		case <-m.workers.Deaths():
		case <-ctx.Done():
			return
		}
	}
}

// workerReport returns the report about this node's storage worker, and whether it is due. The
// result soon is true if the node has been readmitted but has not yet saved its new incarnation.
// The caller must then poll, because no change of the cluster state may follow.
func (m *member) workerReport() (q storage.WorkerSet, due, soon bool) {
	id := m.identity()
	living, seq, known := m.workers.RunningWorker()
	q = storage.WorkerSet{Node: id.Node, Incarnation: id.Incarnation, Control: m.d.incarnation, Seq: seq, Worker: living}
	due, soon = m.isReportDue(q)
	return q, due && known, soon
}

// isReportDue reports whether the cluster state lacks q and would accept it. See workerReport for soon.
func (m *member) isReportDue(q storage.WorkerSet) (due, soon bool) {
	m.cluster.Read(func(v machines.View) {
		r, ok := v.Members.Get(q.Node)
		w, said := v.Storage.Worker(q.Node)
		admitted := ok && m.isAdmittedAs(&r)
		soon = admitted && r.Incarnation > q.Incarnation
		// An evicted or rebooted node waits for its next incarnation, because its fence declares all
		// workers of the current one dead.
		due = admitted && r.Incarnation == q.Incarnation &&
			(!said || w.Incarnation != q.Worker || w.Node != q.Incarnation) &&
			(!said || w.Node < q.Incarnation || w.Before(q.Incarnation, q.Control, q.Seq))
	})
	return due, soon
}

var routeWorker = httpapi.NodeRoute[storage.WorkerSet, api.Done]("POST", pathWorker, api.ForItself)

// workerSet handles a report about a storage worker on the leader.
func (m *member) workerSet(ctx context.Context, _ api.Principal, q storage.WorkerSet) (api.Done, error) {
	if err := httpapi.AsItself(ctx, q.Node); err != nil {
		return api.Done{}, err
	}
	res, err := m.setWorker(ctx, q)
	return httpapi.Done(res, err, "")
}

func (m *member) setWorker(ctx context.Context, q storage.WorkerSet) (fsm.Result, error) {
	var was storage.Worker
	m.cluster.Read(func(v machines.View) { was, _ = v.Storage.Worker(q.Node) })
	res, err := m.apply(ctx, q)
	if err == nil && was.Incarnation != q.Worker {
		data := map[string]any{"node": q.Node, "worker": q.Worker, "was": was.Incarnation, "index": res.Index}
		if q.Worker == "" {
			m.event("worker.dead",
				"the storage worker on "+q.Node+" has exited, so other nodes can take over its volumes immediately", data)
		} else {
			m.event("worker.alive", "a new storage worker is running on "+q.Node, data)
		}
	}
	return res, err
}
