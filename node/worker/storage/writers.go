package storage

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// multipleWriters returns the volumes to which the sessions of several initiators have written.
func multipleWriters(sessions []target.SessionInfo) ipc.WritersReport {
	out := ipc.WritersReport{}
	for i := range sessions {
		s := &sessions[i]
		for _, id := range s.Written {
			if at, found := slices.BinarySearch(out[id], s.Initiator); !found {
				out[id] = slices.Insert(out[id], at, s.Initiator)
			}
		}
	}
	maps.DeleteFunc(out, func(_ string, names []string) bool { return len(names) < 2 })
	return out
}
