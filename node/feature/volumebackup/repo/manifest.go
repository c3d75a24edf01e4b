package repo

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

const (
	manifestDir = "manifests"
	dataDir     = "data"
)

// MaxChain limits the number of backups in a chain, including the full backup. A restore holds parts
// of each of them in memory.
const MaxChain = 50

// ErrNotFound means that a backup has no manifest.
var ErrNotFound = errors.New("the backup does not exist or is incomplete")

// Manifest describes a complete backup.
type Manifest struct {
	ID       string    `json:"id"`
	Parent   string    `json:"parent,omitempty"` // empty for a full backup
	Time     time.Time `json:"time"`             // of the snapshot
	Cluster  string    `json:"cluster"`
	Schedule string    `json:"schedule,omitempty"`
	Volume   Volume    `json:"volume"`
	Stored   int64     `json:"stored"` // bytes of all parts
	// Sequence orders the backups of a volume in a repository, independently of any clock. It is 0 in a
	// backup from before cluster format 4.
	Sequence uint64 `json:"sequence,omitempty"`
	// Group is nil if the snapshot covered only this volume, and in a backup from before cluster format 4.
	Group *Group `json:"group,omitempty"`

	// damage is set if the manifest is unreadable, and this value replaces it (RestorableChain).
	damage *Damage
}

// Group identifies a snapshot that covered several volumes. Backups of one cluster whose groups have
// the same ID show their volumes at the same moment.
type Group struct {
	ID string `json:"id"`
	// Volumes lists the UUIDs of all volumes that the snapshot covered, sorted. Some of them may have
	// no backup of that snapshot.
	Volumes []string `json:"volumes"`
}

// Volume holds the properties of the volume that was backed up.
type Volume struct {
	Name      string `json:"name"`
	UUID      string `json:"uuid"`
	Size      int64  `json:"size"`
	BlockSize int    `json:"block_size"`
	Replicas  int    `json:"replicas"`
	Integrity bool   `json:"integrity,omitempty"`
	Encrypted bool   `json:"encrypted,omitempty"`
	// Settings is nil in a backup from before cluster format 4.
	Settings *storage.Settings `json:"settings,omitempty"`
	// Identity is storage.Volume.PortableIdentity. It is the zero value in a backup from before cluster format 4.
	Identity storage.Identity `json:"identity,omitzero"`
}

// AllSettings returns the settings that the backup records.
func (v Volume) AllSettings() (s storage.Settings) {
	if v.Settings != nil {
		s = *v.Settings
	}
	s.Integrity, s.Encrypted = v.Integrity, v.Encrypted
	return s
}

var idPattern = regexp.MustCompile(`^[0-9]{8}-[0-9]{6}-[0-9a-f]{12}$`)

// NewID returns a unique ID for a backup of the volume with the given UUID. An ID must only ever be
// used for one snapshot and parent.
func NewID(t time.Time, volume string) string {
	return fmt.Sprintf("%s-%s%.8s", t.UTC().Format("20060102-150405"), tagOf(volume), uuid.NewString())
}

// TimeOf returns the time of a backup's snapshot in whole seconds, or the zero value for an invalid ID.
func TimeOf(id string) time.Time {
	const layout = "20060102-150405"
	t, _ := time.Parse(layout, id[:min(len(id), len(layout))])
	return t
}

// volumeTag returns the digits that the IDs of all backups of a volume share.
func volumeTag(id string) string {
	const start = len("20060102-150405-")
	return id[min(len(id), start):min(len(id), start+4)]
}

// tagOf returns the volumeTag of the backups of the volume with the given UUID.
func tagOf(volume string) string {
	sum := sha256.Sum256([]byte(volume))
	return hex.EncodeToString(sum[:2])
}

// MayBelongTo reports whether the backup with the given ID may be of the volume with the given UUID.
func MayBelongTo(id, volume string) bool {
	return volumeTag(id) == tagOf(volume) || CheckID(id) != nil
}

// CheckID returns an error unless id has the form of a backup's ID.
func CheckID(id string) error {
	if !idPattern.MatchString(id) {
		return fmt.Errorf("invalid backup ID %.80q: must have the form 20260131-020000-9f0e1a2b3c4d", id)
	}
	return nil
}

func manifestName(id string) string { return manifestDir + "/" + id }

func partDir(id string) string { return dataDir + "/" + id }

// Manifest returns the manifest of a backup, ErrNotFound or a *Damage.
func (r *Repository) Manifest(ctx context.Context, id string) (m Manifest, err error) {
	if err := CheckID(id); err != nil {
		return m, err
	}
	name := manifestName(id)
	err = r.getJSON(ctx, name, name, &m)
	if errors.Is(err, syscall.EIO) {
		if _, err := readHeader(ctx, r.store); err != nil { // a network filesystem reports an outage in the same way
			return Manifest{}, err
		}
		err = r.getJSON(ctx, name, name, &m)
	}
	if err == nil && (m.ID != id || !m.valid()) {
		err = errMalformed
	}
	switch {
	case errors.Is(err, objectstore.ErrNotFound):
		return Manifest{}, ErrNotFound
	case errors.Is(err, syscall.EIO):
		return Manifest{}, &Damage{Backup: id, Object: name, Problem: problemUnreadable}
	case err != nil:
		return Manifest{}, readError(id, name, err)
	}
	return m, nil
}

func (m *Manifest) valid() bool {
	v := m.Volume
	return (m.Parent == "" || CheckID(m.Parent) == nil) && (v.BlockSize == 512 || v.BlockSize == 4096) &&
		v.Size > 0 && v.Size <= 1<<60 && v.Size%int64(v.BlockSize) == 0
}

// Chain returns the manifests that a restore of a backup needs, starting with the full backup.
func (r *Repository) Chain(ctx context.Context, id string) ([]Manifest, error) {
	m, err := r.Manifest(ctx, id)
	if err != nil {
		return nil, err
	}
	chain := []Manifest{m}
	for m.Parent != "" {
		child := m
		switch m, err = r.Manifest(ctx, child.Parent); {
		case errors.Is(err, ErrNotFound):
			return nil, missingParent(child)
		case err != nil:
			return nil, err
		case len(chain) == MaxChain || m.Volume.UUID != child.Volume.UUID || m.Volume.Size > child.Volume.Size:
			return nil, readError(child.ID, manifestName(child.ID), errMalformed)
		}
		chain = append(chain, m)
	}
	slices.Reverse(chain)
	return chain, nil
}

// CheckComplete returns a *Damage if an object that a restore of a backup needs is missing or has the
// wrong size. It lists the parts, but does not read them.
func (r *Repository) CheckComplete(ctx context.Context, id string) error {
	chain, err := r.Chain(ctx, id)
	if err != nil {
		return err
	}
	return r.checkParts(ctx, chain)
}

func (r *Repository) checkParts(ctx context.Context, chain []Manifest) error {
	for i := range chain {
		switch inv, err := r.inventory(ctx, &chain[i]); {
		case err != nil:
			return err
		case inv.damage != nil:
			return inv.damage
		}
	}
	return nil
}

func missingParent(child Manifest) *Damage {
	return &Damage{Backup: child.ID, Object: manifestName(child.Parent), Problem: "the manifest of its parent is missing"}
}

// Remove deletes a backup, if it exists. An interrupted removal leaves an incomplete backup.
func (r *Repository) Remove(ctx context.Context, id string) error {
	if err := CheckID(id); err != nil {
		return err
	}
	err := r.store.Delete(ctx, manifestName(id))
	if err == nil {
		err = r.store.DeleteDir(ctx, partDir(id))
	}
	if err != nil {
		return fmt.Errorf("delete backup %s: %w", id, err)
	}
	return nil
}
