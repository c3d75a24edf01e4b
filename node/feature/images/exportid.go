package images

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// exportID contains everything that a node needs to serve an export, so exports have no record in
// the cluster state.
type exportID struct {
	volume          string // UUID
	snapshot, since uint64 // since is 0 if the export has no changed ranges
	nonce           uint64 // distinguishes the exports of one snapshot
}

func (id exportID) String() string {
	return fmt.Sprintf("%s.%x.%x.%x", id.volume, id.snapshot, id.since, id.nonce)
}

// parseExportID returns the export that a client names, and its signature, which may be empty.
func parseExportID(text string) (id exportID, signature string, err error) {
	unsigned, signature, _ := strings.Cut(text, signatureSeparator)
	var numbers string
	id.volume, numbers, _ = strings.Cut(unsigned, ".")
	if _, err := fmt.Sscanf(numbers, "%x.%x.%x", &id.snapshot, &id.since, &id.nonce); err != nil || id.String() != unsigned {
		return id, "", api.Errorf(api.CodeNotFound, "", "export %.100q not found", text)
	}
	return id, signature, nil
}

// exportOwner is storage.Snapshot.By of a temporary snapshot.
const exportOwner = "volume export"

func isTemporary(s *storage.Snapshot) bool {
	return s != nil && s.Purpose == storage.ForCopy && s.By == exportOwner && s.Listed()
}

// temporaryName returns the name of the snapshot that the export takes if the client names none.
func (id exportID) temporaryName() string { return fmt.Sprintf("export-%012x", id.nonce) }

// find returns the volume, provided that the export's snapshot is still usable.
func (id exportID) find(s *storage.State) (*storage.Volume, error) {
	v := s.Volumes[id.volume]
	if v == nil {
		return nil, api.Errorf(api.CodeNotFound, "clusteradm volume list", "the volume was deleted during the export")
	}
	return v, checkUsable(v, v.Snapshot(id.snapshot))
}

func checkUsable(v *storage.Volume, s *storage.Snapshot) error {
	list := advice.Run("snapshot list %s", v.Name)
	switch {
	case s.Usable():
		return nil
	case s == nil || s.Removed:
		return api.Errorf(api.CodeNotFound, list, "export volume %s: the snapshot was removed during the export", v.Name)
	case s.State == storage.SnapshotCreating:
		return api.Errorf(api.CodeConflict, list, "snapshot %s@%s is still being taken", v.Name, s.Name)
	}
	return api.Errorf(api.CodeRefused, list, "snapshot %s@%s is %s: %s", v.Name, s.Name, s.State, s.Why)
}
