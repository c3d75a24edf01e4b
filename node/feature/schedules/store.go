package schedules

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

// These are the keys of the settings that hold schedules.
const (
	// RecordPrefix, followed by a schedule's name, has the schedule without the items of its runs.
	RecordPrefix = "schedule."
	// ItemsPrefix, followed by the name, a slash and the number of a run, has the items of that run. Most
	// checkpoints therefore do not write them.
	ItemsPrefix = "schedule-items."
	// SharedSetting has all schedules until their first change in clusterformat.KeyedRecords.
	SharedSetting = "schedules"
)

// records holds schedules by name.
type records map[string]*record

var (
	recordTable = setting.Table[*record]{Prefix: RecordPrefix}
	itemsTable  = setting.Table[[]api.RunItem]{Prefix: ItemsPrefix}
	shared      = setting.Key[records]{Name: SharedSetting}
)

func itemsID(name string, run *api.ScheduleRun) string { return fmt.Sprint(name, "/", run.Number) }

// DefinitionsIn returns the schedules of a saved cluster by name. keys lists the settings of that cluster.
// decode reads one of them, and reports whether it has succeeded.
func DefinitionsIn(keys []string, decode func(key string, into any) bool) map[string]Definition {
	all := map[string]Definition{}
	decode(SharedSetting, &all)
	for _, key := range keys {
		var d Definition
		if name, ok := strings.CutPrefix(key, RecordPrefix); ok && decode(key, &d) {
			all[name] = d
		}
	}
	return all
}

// readAll returns all schedules from the local cluster state. The items of their runs may be missing.
func readAll(h localnode.Host) (all records, err error) {
	h.Cluster().Read(func(v machines.View) {
		var unmoved records
		if unmoved, err = shared.In(v); err != nil {
			return
		}
		if all, err = recordTable.AllIn(v); err == nil && len(unmoved) > 0 {
			maps.Copy(unmoved, all)
			all = unmoved
		}
	})
	return all, err
}

// read returns a schedule from the local cluster state, or nil.
func read(h localnode.Host, name string) (rec *record, err error) {
	h.Cluster().Read(func(v machines.View) { rec, err = readIn(v, name) })
	return rec, err
}

func readIn(v machines.View, name string) (*record, error) {
	rec, found, err := recordTable.In(v, name)
	if !found {
		unmoved, err := shared.In(v)
		return unmoved[name], err
	}
	for i := 0; err == nil && i < len(rec.Runs); i++ {
		rec.Runs[i].Items, _, err = itemsTable.In(v, itemsID(name, &rec.Runs[i]))
	}
	return rec, err
}

// checkRoom returns an error if the cluster cannot have another schedule.
func checkRoom(h localnode.Host) error {
	count, limit, next := 0, maxSchedules, "clusteradm schedule list"
	h.Cluster().Read(func(v machines.View) {
		count = len(v.Settings.KeysWithPrefix(RecordPrefix))
		if v.Settings.Format() < clusterformat.KeyedRecords {
			all, _ := shared.In(v) // the caller has read it
			count, limit, next = len(all), maxSharedSchedules, "clusteradm upgrade run"
		}
	})
	if count >= limit {
		return api.Errorf(api.CodeRefused, next, "the cluster has reached its limit of %d schedules", limit)
	}
	return nil
}

// replace commits the schedule that change returns, and returns it too. change may modify its argument, and may
// be called more than once. A nil record stands for a schedule that does not exist.
func (s *scheduler) replace(ctx context.Context, name string, change func(*record) (*record, error)) (*record, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	s.updating.Lock()
	defer s.updating.Unlock()
	for {
		var (
			rec     *record
			err     error
			old     stored
			command fsm.Command
		)
		s.Cluster().Read(func(v machines.View) {
			rec, err = readIn(v, name)
			old, command = storedIn(v, name), moveCommand(v)
		})
		moving := command != nil
		if err == nil && !moving {
			if rec, err = change(rec); err == nil {
				command, err = old.commandFor(name, rec)
			}
		}
		if err == nil && command != nil {
			_, err = s.Apply(ctx, command)
		}
		switch {
		case err == nil && !moving:
			return rec, nil
		case err != nil && (!setting.IsConflict(err) || ctx.Err() != nil):
			return nil, err
		}
	}
}

// stored holds the settings that have one schedule, by key.
type stored map[string]settings.Value

func storedIn(v machines.View, name string) stored {
	keys := append(v.Settings.KeysWithPrefix(ItemsPrefix+name+"/"), RecordPrefix+name)
	if v.Settings.Format() < clusterformat.KeyedRecords {
		keys = []string{SharedSetting}
	}
	old := stored{}
	for _, key := range keys {
		old[key], _ = v.Settings.Get(key)
	}
	return old
}

// commandFor returns the command that stores a schedule, or nil if the schedule is unchanged.
func (old stored) commandFor(name string, rec *record) (fsm.Command, error) {
	if all, ok := old[SharedSetting]; ok {
		return sharedCommand(all, name, rec)
	}
	changes, err := old.changes(name, rec)
	if len(changes) == 0 {
		return nil, err
	}
	return settings.Batch{Changes: changes}, nil
}

// changes returns the changes that store a schedule under its own keys. They include the record whenever they
// are not empty, so its version guards all keys.
func (old stored) changes(name string, rec *record) (changes []settings.Set, _ error) {
	values := map[string]any{}
	if rec != nil {
		bare := *rec
		bare.Runs, values[RecordPrefix+name] = slices.Clone(rec.Runs), &bare
		for i := range bare.Runs {
			if run := &bare.Runs[i]; len(run.Items) > 0 {
				values[ItemsPrefix+itemsID(name, run)], run.Items = run.Items, nil
			}
		}
	}
	texts := map[string]string{}
	for key := range old {
		texts[key] = ""
	}
	for key, value := range values {
		text, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		texts[key] = string(text)
	}
	changed := false
	for _, key := range slices.Sorted(maps.Keys(texts)) {
		differs := texts[key] != old[key].Value
		changed = changed || differs
		if differs || key == RecordPrefix+name {
			changes = append(changes, settings.Set{Key: key, Value: texts[key], Version: old[key].Version})
		}
	}
	if !changed {
		return nil, nil
	}
	return changes, nil
}

// sharedCommand is commandFor before clusterformat.KeyedRecords.
func sharedCommand(old settings.Value, name string, rec *record) (fsm.Command, error) {
	all := records{}
	_ = json.Unmarshal([]byte(old.Value), &all) // readIn has decoded it, unless it is empty
	before, _ := json.Marshal(all)
	all[name] = rec
	if rec == nil {
		delete(all, name)
	}
	after, err := json.Marshal(all)
	if err != nil || string(before) == string(after) {
		return nil, err
	}
	return settings.Set{Key: SharedSetting, Value: string(after), Version: old.Version}, nil
}

// moveCommand returns the command that gives all schedules in SharedSetting their own keys at once, or nil if that
// is not due.
func moveCommand(v machines.View) fsm.Command {
	old, exists := v.Settings.Get(SharedSetting)
	if !exists || v.Settings.Format() < clusterformat.KeyedRecords {
		return nil
	}
	all, err := shared.In(v)
	if err != nil {
		return nil // status reports the error
	}
	move := settings.Batch{Changes: []settings.Set{{Key: SharedSetting, Version: old.Version}}}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if own := storedIn(v, name); own[RecordPrefix+name].Version == 0 {
			changes, _ := own.changes(name, all[name]) // the record was decoded from JSON
			move.Changes = append(move.Changes, changes...)
		}
	}
	return move
}
