package control

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// eventQueryTimeout limits the query of one node. A history with one node missing is more useful
// than a late one.
const eventQueryTimeout = 5 * time.Second

// eventHistory merges the recent events of all active members.
func (m *member) eventHistory(ctx context.Context, _ api.Principal, req api.EventHistoryQuery) (api.EventHistory, error) {
	last, self := lastEvents(req.Last), m.identity().Node
	history := api.EventHistory{APIVersion: api.Version, Events: []api.Event{}, Missing: map[string]string{}}
	var peers []localnode.Peer
	m.cluster.Read(func(v machines.View) {
		for _, record := range v.Members.State().List() {
			switch {
			case record.Name == self:
			case record.Active():
				peers = append(peers, localnode.PeerOf(record.Name, record.Addresses))
			default:
				history.Missing[record.Name] = "the node is not an active member"
			}
		}
	})

	var mu sync.Mutex
	add := func(node string, events []api.Event, err error) {
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			history.Missing[node] = err.Error()
			return
		}
		for _, event := range events[max(0, len(events)-last):] { // a node of an earlier release sends all events
			event.Node = node
			history.Events = append(history.Events, event)
		}
	}
	add(self, m.d.events.recent(), nil)
	var wg sync.WaitGroup
	for _, peer := range peers {
		wg.Go(func() {
			events, err := recentEventsOf(ctx, m.client(peer), last)
			add(peer.Name, events, err)
		})
	}
	wg.Wait()
	slices.SortStableFunc(history.Events, func(a, b api.Event) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Node, b.Node))
	})
	return history, nil
}

// recentEventsOf returns the last events that another node has kept.
func recentEventsOf(ctx context.Context, client *api.Client, last int) (events []api.Event, err error) {
	ctx, cancel := context.WithTimeout(ctx, eventQueryTimeout)
	defer cancel()
	err = client.LastEvents(ctx, last, func(event api.Event) error {
		events = append(events, event)
		return nil
	})
	// LastEvents returns nil if the deadline cuts the list short.
	return events, cmp.Or(err, ctx.Err())
}
