package control

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// fetchEvents copies the storage worker's events into the daemon's event list whenever the worker
// reports new ones.
func (m *member) fetchEvents(ctx context.Context) {
	var have ipc.Events // position in the events of the worker last queried
	var of string       // that worker's incarnation, as given in its reports
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.eventKick:
		case <-tick.C:
		}
		rep, _ := m.workers.Report(ipc.Storage)
		d, ok := m.workers.Storage()
		if !ok || d.Events == 0 || d.Events == have.Last && rep.Incarnation == of {
			continue
		}
		var got ipc.Events
		actx, cancel := context.WithTimeout(ctx, 2*time.Second)
		err := ipc.Query(actx, ipc.Socket(m.d.cfg.RunDir, ipc.Storage), ipc.TEvents,
			ipc.EventsAfter{Worker: have.Worker, After: have.Last}, &got)
		cancel()
		if err != nil {
			if ctx.Err() == nil {
				m.log.Debug("cannot fetch the storage worker's events", zap.Error(err))
			}
			continue
		}
		of = rep.Incarnation
		for _, e := range got.Events {
			e.Index = m.cluster.Index()
			m.d.events.add(e)
			m.refusals.Record(e)
		}
		got.Events = nil
		have = got
	}
}
