package storage

import (
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// These constants limit the size of a lease renewal. An unreported logout can only cause a needless refusal.
const (
	maxReportedSilences = 256
	maxReportedLogouts  = 16
)

// departuresOf returns the newest departures from the targets that have a LUN other than an attached disk.
// The cluster state already records the hosts of a disk.
func departuresOf(want *desired, all []target.Departure) (out []ipc.Departure) {
	if len(all) == 0 {
		return nil
	}
	ofDisk := map[string]bool{}
	for _, v := range want.storage.Volumes {
		if v.Disk != nil {
			ofDisk[v.Disk.Target] = true
		}
	}
	remaining := map[bool]int{true: maxReportedSilences, false: maxReportedLogouts}
	for _, d := range all {
		if want.storage.Targets[d.Target] != nil && !ofDisk[d.Target] && remaining[d.Silent] > 0 {
			remaining[d.Silent]--
			out = append(out, ipc.Departure(d))
		}
	}
	return out
}
