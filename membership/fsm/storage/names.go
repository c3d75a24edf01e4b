package storage

import (
	"fmt"
	"strings"

	"github.com/google/uuid"
)

// IsUUID reports whether s is a UUID in the form with hyphens, in any case.
func IsUUID(s string) bool { return len(s) == 36 && uuid.Validate(s) == nil }

// FindVolume returns the volume with the given UUID or name, or nil. The result is part of s.
// Earlier releases allowed a volume to be named like the UUID of another volume. Such a name never
// wins, even after the other volume is deleted, because a repeated deletion would hit it.
func (s *State) FindVolume(nameOrUUID string) *Volume {
	if v := s.Volumes[nameOrUUID]; v != nil || s.Deleted[nameOrUUID] != nil || s.Gone[nameOrUUID] != nil {
		return v
	}
	return s.VolumeByName(nameOrUUID)
}

// VolumeNamedLike returns a volume whose name equals name when case is ignored, or nil. It prefers
// an exact match. The result is part of s.
func (s *State) VolumeNamedLike(name string) (found *Volume) {
	for _, v := range s.Volumes {
		if v.Name == name {
			return v
		}
		if strings.EqualFold(v.Name, name) && (found == nil || v.Name < found.Name) {
			found = v
		}
	}
	return found
}

// CheckOwnedName returns an error unless name has the form OWNER.NAME. It accepts every name if
// owner is empty.
func CheckOwnedName(name, owner string) error {
	if prefix, rest, _ := strings.Cut(name, "."); owner != "" && (prefix != owner || rest == "") {
		return fmt.Errorf("invalid volume name %q: a volume of tenant %s must be named %s.NAME", name, owner, owner)
	}
	return nil
}
