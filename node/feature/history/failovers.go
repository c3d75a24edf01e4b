package history

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	// keepFailovers and keepFailoversFor limit the failovers that a node stores.
	keepFailovers    = 4096
	keepFailoversFor = 30 * 24 * time.Hour
	failoverFile     = "failovers-v1.json"
)

// failoverLog holds the failovers of the whole cluster. Only the new primary of a volume creates an
// entry, and the other nodes copy it unchanged.
type failoverLog struct {
	mu      sync.Mutex
	entries []api.HistoryFailover // the newest first
	unsaved bool
}

// savedFailovers is the content of failoverFile.
type savedFailovers struct {
	Cluster   string                `json:"cluster"`
	Failovers []api.HistoryFailover `json:"failovers"`
}

func newestFirst(a, b api.HistoryFailover) int {
	return cmp.Or(b.Time.Compare(a.Time), cmp.Compare(a.UUID, b.UUID), cmp.Compare(a.To, b.To))
}

// add adds the entries that the log does not have, and drops those that exceed the limits.
func (l *failoverLog) add(now time.Time, entries ...api.HistoryFailover) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.entries
	for _, e := range entries {
		// An entry that the limits have dropped is still reported, and must not count as a change.
		i, found := slices.BinarySearchFunc(l.entries, e, newestFirst)
		if !found && i < keepFailovers && now.Sub(e.Time) <= keepFailoversFor {
			all = append(all, e)
		}
	}
	if len(all) == len(l.entries) {
		return
	}
	slices.SortFunc(all, newestFirst)
	all = slices.CompactFunc(all, func(a, b api.HistoryFailover) bool { return newestFirst(a, b) == 0 })
	all = slices.DeleteFunc(all, func(e api.HistoryFailover) bool { return now.Sub(e.Time) > keepFailoversFor })
	l.entries, l.unsaved = all[:min(len(all), keepFailovers)], true
}

// since returns a copy of the entries from the time t on.
func (l *failoverLog) since(t time.Time) []api.HistoryFailover {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := slices.IndexFunc(l.entries, func(e api.HistoryFailover) bool { return e.Time.Before(t) })
	if n < 0 {
		n = len(l.entries)
	}
	return slices.Clone(l.entries[:n])
}

// load adds the entries that were saved in dir, unless they belong to another cluster.
func (l *failoverLog) load(dir, cluster string) error {
	b, err := os.ReadFile(filepath.Join(dir, failoverFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var saved savedFailovers
	if err := json.Unmarshal(b, &saved); err != nil {
		return fmt.Errorf("decode %s: %w", filepath.Join(dir, failoverFile), err)
	}
	if saved.Cluster == cluster {
		l.add(time.Time{}, saved.Failovers...)
	}
	return nil
}

// save writes the log to dir if it has changed.
func (l *failoverLog) save(dir, cluster string) error {
	l.mu.Lock()
	if !l.unsaved {
		l.mu.Unlock()
		return nil
	}
	saved := savedFailovers{Cluster: cluster, Failovers: slices.Clone(l.entries)}
	l.unsaved = false
	l.mu.Unlock()

	b, err := json.Marshal(saved)
	if err == nil {
		err = durable.WriteFile(filepath.Join(dir, failoverFile), b, 0o600)
	}
	if err != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.unsaved = true
	}
	return err
}

// watchFailovers adds the failovers that the local storage worker reports, until ctx is done.
func (h *history) watchFailovers(ctx context.Context) {
	for h.Clock.Sleep(ctx, time.Second) == nil {
		report, ok := h.Workers.Storage()
		if !ok {
			continue
		}
		var state *storage.State
		h.Cluster().Read(func(v machines.View) { state = v.Storage.Shared() })
		h.failovers.add(h.Clock.Wall(), reportedFailovers(h.Self().Node, state, report.Volumes)...)
	}
}

// reportedFailovers returns the last failover of each volume to the node self.
func reportedFailovers(self string, state *storage.State, reports []ipc.VolumeReport) (found []api.HistoryFailover) {
	for i := range reports {
		id, f := reports[i].UUID, &reports[i].Failover
		if v := state.Volumes[id]; v != nil && f.From != "" {
			found = append(found, api.HistoryFailover{Time: time.UnixMilli(f.UnixMilli).UTC(), Volume: v.Name, UUID: id,
				From: f.From, To: self, Pause: f.Pause, Failure: f.Failure, AtLeast: f.AtLeast})
		}
	}
	return found
}
