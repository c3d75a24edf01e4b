package verbs

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// This file has the lookups of volumes, snapshots, filesystems and services.

func findCreatedVolume(q query) (found, error) {
	v, err := fetch(q, api.RouteGetVolume, api.ByName{Name: q.args[len(q.args)-1]})
	if v == nil {
		return found{}, err
	}
	return found{exists: true, warning: placementWarning(q, v)}, nil
}

// findFilledVolume returns the lookup of the volume that an import or a restore creates. The argument with
// the given index is its name.
func findFilledVolume(index int) lookup {
	return func(q query) (found, error) {
		v, err := fetch(q, api.RouteGetVolume, api.ByName{Name: q.args[index]})
		if v == nil {
			return found{}, err
		}
		show := advice.Run("volume show %s", v.Name)
		if v.State != "ready" {
			return found{}, mismatch(show, "volume %s already exists, but is not ready (state: %s)", v.Name, v.State)
		}
		if flags := differingFlags(q, v); len(flags) > 0 {
			return found{}, mismatch(show, "volume %s already exists (the request differs in: %s)", v.Name, strings.Join(flags, ", "))
		}
		f := shown(q, v, volumeView(*v))
		warnings := []string{"the contents of volume " + v.Name + " were not compared", ignoredFlagsWarning(q, v), placementWarning(q, v)}
		f.warning = strings.Join(slices.DeleteFunc(warnings, func(text string) bool { return text == "" }), "; ")
		return f, nil
	}
}

// differingFlags returns the given flags of an import or a restore that the volume v does not satisfy.
func differingFlags(q query, v *api.Volume) (flags []string) {
	var least int64
	if f := q.cmd.Flag("size"); f != nil {
		if given, ok := f.Value.(*sizeFlag); ok {
			least = int64(*given)
		}
	}
	naa, _ := storage.ParseWWID(q.text("wwid"))        // an invalid value matches no volume
	serial, _ := storage.ParseSerial(q.text("serial")) // likewise
	labels, _ := q.cmd.Flags().GetStringArray("label") // a restore has no labels
	for flag, satisfied := range map[string]bool{
		"size":       v.Size >= least,
		"block-size": strconv.Itoa(v.BlockSize) == q.text("block-size"),
		"encrypt":    v.Encrypted || !isOn(q.cmd, "encrypt"),
		"integrity":  v.Integrity || !isOn(q.cmd, "integrity"),
		"tenant":     v.Tenant == q.text("tenant"),
		"wwid":       v.WWID == "3"+naa,
		"serial":     serial != "" && v.Serial == serial,
		"label": !slices.ContainsFunc(labels, func(label string) bool {
			key, value, _ := strings.Cut(label, "=")
			return v.Labels[key] != value
		}),
	} {
		if q.cmd.Flags().Changed(flag) && !satisfied {
			flags = append(flags, "--"+flag)
		}
	}
	slices.Sort(flags)
	return flags
}

// findDeletedVolume is the lookup of volume delete. It warns if --now has left a deleted volume of that name.
func findDeletedVolume(q query) (found, error) {
	f, err := fetched(api.RouteGetVolume)(q)
	if err != nil || f.exists || !isOn(q.cmd, "now") {
		return f, err
	}
	named := func(v api.DeletedVolume) bool { return v.Name == q.args[0] }
	if v, _ := search(q, api.RouteListDeletedVolumes, named); v != nil { // an error only costs the warning
		f.warning = "an earlier volume " + v.Name + " can still be undeleted; to erase it, run " +
			advice.Run("volume delete %s --now", v.UUID)
	}
	return f, nil
}

// placementWarning returns a warning if v has no replica on a node of --node. The cluster does not count
// that as a difference, because replicas move.
func placementWarning(q query, v *api.Volume) string {
	nodes := strings.Trim(q.text("node"), "[]") // a flag that can be repeated prints brackets
	for node := range strings.FieldsSeq(strings.ReplaceAll(nodes, ",", " ")) {
		if !slices.Contains(v.Replicas, node) {
			return fmt.Sprintf("volume %s has no replica on %s, but on %s", v.Name, node, strings.Join(v.Replicas, ", "))
		}
	}
	return ""
}

func findReplica(q query) (found, error) {
	if len(q.args) < 2 {
		return found{}, flagUsage(q.cmd, "--if-not-exists needs the NODE of the replica")
	}
	v, err := call(q.ctx, q.app, api.RouteGetVolume, api.ByName{Name: q.args[0]})
	if err == nil {
		_, err = call(q.ctx, q.app, api.RouteGetNode, api.ByName{Name: q.args[1]})
	}
	f := found{exists: slices.Contains(v.Replicas, q.args[1])}
	if isOn(q.cmd, "wait") {
		f.print = func() error {
			if err := q.runWaiter(q.cmd, q.args[0], (*app).waitForResync); err != nil {
				return err
			}
			return q.printDone(api.Done{Message: "volume " + v.Name + " has a replica on " + q.args[1]}, "")
		}
	}
	return f, err
}

func findLostVolume(q query) (found, error) {
	return existence(search(q, api.RouteListLostVolumes, func(v api.LostVolume) bool { return v.Name == q.args[0] || v.UUID == q.args[0] }))
}

func findSnapshot(q query) (found, error) {
	words := snapshotWords(q.args)
	volume, _, _ := strings.Cut(words[0], ",") // the cluster compares the other volumes
	if _, err := call(q.ctx, q.app, api.RouteGetVolume, api.ByName{Name: volume}); err != nil {
		return found{}, err
	}
	s, err := fetch(q, api.RouteGetSnapshot, api.OfSnapshot[api.None]{Volume: volume, Name: words[1]})
	if s == nil {
		return found{}, err
	}
	f := found{exists: true}
	labels, _ := q.cmd.Flags().GetStringArray("label") // a removal has no labels
	for _, label := range labels {
		if key, value, _ := strings.Cut(label, "="); s.Labels[key] != value {
			f.warning = "snapshot " + s.Name + " does not have the label " + label
		}
	}
	return f, nil
}

func findBackup(q query) (found, error) {
	return existence(searchIn(q, backupsIn(q.args[0]), func(b api.Backup) bool { return b.ID == q.args[1] }))
}

// findMountedFS finds a filesystem only if its creation has finished, because a repeated command
// continues the creation and mounts the filesystem again.
func findMountedFS(q query) (found, error) {
	f, err := fetch(q, api.RouteGetFilesystem, api.ByName{Name: q.args[0]})
	return found{exists: f != nil && f.State == api.FilesystemReady && !slices.ContainsFunc(f.Hosts, notMountedYet)}, err
}

// findFSHost returns the lookup of a host of a filesystem. With mounted, a host that has yet to mount
// the filesystem does not count.
func findFSHost(mounted bool) lookup {
	return func(q query) (found, error) {
		f, err := call(q.ctx, q.app, api.RouteGetFilesystem, api.ByName{Name: q.args[0]})
		return found{exists: slices.ContainsFunc(f.Hosts, func(h api.FilesystemHost) bool {
			return h.Node == q.args[1] && (!mounted || !notMountedYet(h) && h.State != api.MountUnmounting)
		})}, err
	}
}

func findAddedService(q query) (found, error) {
	s, err := fetch(q, api.RouteGetService, api.ByName{Name: q.args[0]})
	f := shown(q, s, serviceView())
	if s != nil && !isRunning(*s) && !isOn(q.cmd, "no-start") {
		f.warning = fmt.Sprintf("service %s is not running, but %s", s.Name, s.State)
	}
	return f, err
}
