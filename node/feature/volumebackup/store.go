package volumebackup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

// Each job, series and known damage is a setting of its own, and the setting head has the rest of the state.
// A change is one batch of the items that differ. Every batch also replaces head, so a change commits only if
// it has seen all earlier changes, whichever items they concerned.
//
// Before clusterformat.KeyedRecords, head has the items too. The first change in that format moves them,
// because none of them has a key yet.

const (
	jobPrefix    = "backup.job."
	seriesPrefix = "backup.series."
	damagePrefix = "backup.damage."
	// commitTime limits one change of the cluster state.
	commitTime = 30 * time.Second
)

var head = setting.Key[state]{Name: "backup.state"}

// store reads and changes the state. It decodes only the settings that have changed.
type store struct {
	updating sync.Mutex // spares concurrent changes their conflicts

	mu     sync.Mutex
	latest *loaded
	jobs   setting.Cache[job]
	series setting.Cache[series]
	damage setting.Cache[knownDamage]
}

// loaded is a state together with the settings that it comes from. It never changes.
type loaded struct {
	state  state
	err    error
	head   settings.Value
	jobs   []setting.Item[job]
	series []setting.Item[series]
	damage []setting.Item[knownDamage]
}

func (st *store) load(c *machines.Cluster) *loaded {
	st.mu.Lock()
	defer st.mu.Unlock()
	c.Read(func(v machines.View) {
		l := &loaded{}
		l.head, _ = v.Settings.Get(head.Name)
		keyed := v.Settings.Format() >= clusterformat.KeyedRecords
		if st.latest != nil && st.latest.head == l.head && st.latest.state.keyed == keyed {
			return
		}
		var errs [4]error
		l.state, errs[0] = head.In(v)
		l.jobs, errs[1] = st.jobs.Items(v, jobPrefix)
		l.series, errs[2] = st.series.Items(v, seriesPrefix)
		l.damage, errs[3] = st.damage.Items(v, damagePrefix)
		s := &l.state
		s.Jobs, s.Series, s.Damaged = appendValues(s.Jobs, l.jobs), appendValues(s.Series, l.series), appendValues(s.Damaged, l.damage)
		slices.SortStableFunc(s.Jobs, func(a, b *job) int { return cmp.Compare(a.Order, b.Order) })
		if l.err = cmp.Or(errs[:]...); l.err != nil {
			*s = state{}
		}
		s.keyed, st.latest = keyed, l
	})
	return st.latest
}

func appendValues[T any](list []*T, items []setting.Item[T]) []*T {
	list = slices.Grow(list, len(items))
	for _, item := range items {
		list = append(list, item.Value)
	}
	return list
}

// state returns the local state, which must not be modified. It is empty if there is an error.
func (b *Backups) state() (*state, error) {
	l := b.store.load(b.Cluster())
	return &l.state, l.err
}

// update commits the changes that change makes. It may call change more than once. The state shares its items
// with all readers, so change modifies only those that job, findSeries, seriesOf, seriesWhere and own return.
func (b *Backups) update(ctx context.Context, change func(*state) error) error {
	ctx, cancel := context.WithTimeout(ctx, commitTime)
	defer cancel()
	b.store.updating.Lock()
	defer b.store.updating.Unlock()
	for {
		old := b.store.load(b.Cluster())
		if old.err != nil {
			return old.err
		}
		s := old.state
		s.Jobs, s.Series, s.Damaged = slices.Clone(s.Jobs), slices.Clone(s.Series), slices.Clone(s.Damaged)
		s.DamagedHeaders, s.owned = maps.Clone(s.DamagedHeaders), map[any]bool{}
		if err := change(&s); err != nil {
			return err
		}
		command, err := old.commandFor(&s)
		if command == nil {
			return err
		}
		if _, err := b.Apply(ctx, command); !setting.IsConflict(err) || ctx.Err() != nil {
			return err
		}
	}
}

// own returns the item in one of the lists of s. During an update, it first replaces the item with a copy that
// the caller may modify.
func own[T any](s *state, item **T) *T {
	if s.owned != nil && !s.owned[*item] {
		*item = setting.Clone(*item)
		s.owned[*item] = true
	}
	return *item
}

// commandFor returns the command that replaces the loaded state with s, or nil if they are equal.
func (l *loaded) commandFor(s *state) (fsm.Command, error) {
	if !s.keyed {
		before, _ := json.Marshal(l.state) // it was decoded from JSON
		after, err := json.Marshal(s)
		if err != nil || string(before) == string(after) {
			return nil, err
		}
		return settings.Set{Key: head.Name, Value: string(after), Version: l.head.Version}, nil
	}
	for i := 1; i < len(s.Jobs); i++ {
		if least := s.Jobs[i-1].Order + 1; s.Jobs[i].Order < least {
			own(s, &s.Jobs[i]).Order = least
		}
	}
	changes := map[string]settings.Set{}
	err := cmp.Or(
		diff(changes, jobPrefix, l.jobs, s.Jobs, func(j *job) string { return j.ID }),
		diff(changes, seriesPrefix, l.series, s.Series, seriesID),
		diff(changes, damagePrefix, l.damage, s.Damaged, func(d *knownDamage) string { return d.Repository + "/" + d.Backup }))
	if err != nil || len(changes) == 0 && maps.Equal(s.DamagedHeaders, l.state.DamagedHeaders) && l.headHasNoItems() {
		return nil, err
	}
	text, _ := json.Marshal(state{DamagedHeaders: s.DamagedHeaders, Revision: uuid.NewString()}) // it has only strings
	changes[head.Name] = settings.Set{Key: head.Name, Value: string(text), Version: l.head.Version}
	return settings.Batch{Changes: slices.SortedFunc(maps.Values(changes), func(a, b settings.Set) int {
		return strings.Compare(a.Key, b.Key)
	})}, nil
}

// seriesID limits the length of the UUID, which may come from the manifest of another cluster.
func seriesID(x *series) string { return fmt.Sprintf("%s/%.40s", x.Repository, x.Volume) }

func (l *loaded) headHasNoItems() bool {
	return len(l.state.Jobs)+len(l.state.Series)+len(l.state.Damaged) == len(l.jobs)+len(l.series)+len(l.damage)
}

// maxChecked is the length up to which a build with invariants checks that the shared items of a list are unchanged.
const maxChecked = 16

// diff adds the changes that turn the stored items into list. It encodes only those that are not shared.
func diff[T any](changes map[string]settings.Set, prefix string, stored []setting.Item[T], list []*T, id func(*T) string) error {
	gone := make(map[*T]*setting.Item[T], len(stored))
	for i := range stored {
		gone[stored[i].Value] = &stored[i]
	}
	for _, value := range list {
		shared := gone[value]
		if shared != nil && (!invariants.Enabled || len(list) > maxChecked) {
			delete(gone, value)
			continue
		}
		text, err := json.Marshal(value)
		if err != nil {
			return err
		}
		var old setting.Item[T]
		if i, found := slices.BinarySearchFunc(stored, id(value), func(x setting.Item[T], id string) int {
			return strings.Compare(x.ID, id)
		}); found {
			old = stored[i]
			delete(gone, old.Value)
		}
		switch key := prefix + id(value); {
		case string(text) == old.Stored.Value:
		case shared != nil && !encodesTo[T](old.Stored.Value, text):
			panic(fmt.Sprintf("the shared value of the setting %s was modified", key))
		default:
			changes[key] = settings.Set{Key: key, Value: string(text), Version: old.Stored.Version}
		}
	}
	for _, item := range gone {
		changes[prefix+item.ID] = settings.Set{Key: prefix + item.ID, Version: item.Stored.Version}
	}
	return nil
}

// encodesTo reports whether the T in stored, which another version may have encoded, has the encoding text.
func encodesTo[T any](stored string, text []byte) bool {
	var value T
	_ = json.Unmarshal([]byte(stored), &value) // it was decoded before
	again, _ := json.Marshal(&value)
	return string(again) == string(text)
}
