package repo

import (
	"cmp"
	"crypto/rand"
	"fmt"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// IdentityUUID returns storage.Volume.IdentityUUID of the volume that was backed up.
func (v Volume) IdentityUUID() string { return cmp.Or(v.Identity.UUID, v.UUID) }

// PortableIdentity returns storage.Volume.PortableIdentity of the volume that was backed up. Release 0.3.0
// did not record the random part of the product ID, so its backups get a new one.
func (v Volume) PortableIdentity() (storage.Identity, error) {
	if v.Identity.UUID != "" {
		return v.Identity, nil
	}
	id, err := uuid.Parse(v.UUID)
	if err != nil {
		return storage.Identity{}, fmt.Errorf("read the UUID of volume %s in the manifest: %w", v.Name, err)
	}
	identity, err := storage.NewIdentity(id, rand.Reader)
	identity.UUID, identity.Name = v.UUID, v.Name
	return identity, err
}
