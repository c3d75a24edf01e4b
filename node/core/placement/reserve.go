package placement

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// cannotReserve reports whether v is reserved and the node is known to lack the space for a replica,
// after other replicas have taken the planned bytes.
func (s *StorageNode) cannotReserve(v *storage.Volume, planned int64) bool {
	return v.IsReserved() && s.cannotSpare(planned+v.ReservedSize())
}

// cannotSpare reports whether the node is known to lack the space for a reservation of size bytes.
func (s *StorageNode) cannotSpare(size int64) bool {
	return s.Size > 0 && file.Spare(s.Space, s.Size) < size
}

// Reservable returns spots without the nodes that are known to lack the space for a reservation of
// size bytes. It keeps the nodes in given, because their own check is more recent than their report.
func Reservable(spots []StorageNode, given []string, size int64) []StorageNode {
	return slices.DeleteFunc(slices.Clone(spots), func(s StorageNode) bool {
		return s.cannotSpare(size) && !slices.Contains(given, s.Node)
	})
}

// PreferReservable returns a copy of spots for which Choose ranks a node last if the node is known
// to lack the space for a reservation of size bytes.
func PreferReservable(spots []StorageNode, size int64) []StorageNode {
	out := slices.Clone(spots)
	for i := range out {
		if s := &out[i]; s.cannotSpare(size) {
			s.Space = max(file.Spare(s.Space, s.Size), 1) // 0 would mean unknown
		}
	}
	return out
}

// RefuseUnreservable returns an error if a node is known to lack the space for a replica of a
// reserved volume.
func RefuseUnreservable(spots []StorageNode, v *storage.Volume, node string) error {
	for _, s := range spots {
		if s.Node == node && s.cannotReserve(v, 0) {
			return api.Errorf(api.CodeRefused,
				"free up disk space on "+node+", choose another node, or run "+advice.Run("volume reserve %s --off", v.Name),
				"a replica of volume %s must reserve %s, but %s can spare only %s", v.Name, status.Bytes(v.ReservedSize()),
				node, status.Bytes(max(file.Spare(s.Space, s.Size), 0)))
		}
	}
	return nil
}
