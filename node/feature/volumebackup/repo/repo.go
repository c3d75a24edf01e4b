// Package repo reads and writes repositories of volume backups (docs/formats/volume-backup.md).
//
// A backup consists of parts and a manifest, which is written last. A part holds all that the backup
// has for one range of the volume, and its name states that range. A listing therefore shows what an
// interrupted backup still lacks, and two attempts that run at the same time cannot harm each other.
//
// The package does not lock. A reader leaves a marker, which RemoveUnread respects. The caller must not
// remove the parent of a backup that is being written.
package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/google/uuid"
	"golang.org/x/crypto/argon2"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

const (
	format = 1
	// maxDocument limits a header or a manifest, in bytes.
	maxDocument = 1 << 20
	headerName  = "blockhouse-repository"
)

// headerNames lists two copies of the header, because no backup can be decrypted without it.
var headerNames = []string{headerName, headerName + ".copy"}

// Errors of Init and Open.
var (
	ErrNoRepository = errors.New("the location has no backup repository")
	ErrNoHeader     = errors.New("the repository has no intact header")
	ErrPassphrase   = errors.New("the repository is encrypted, and the passphrase is missing or wrong")
	ErrNotEncrypted = errors.New("the repository was created without a passphrase")
)

// header identifies a repository.
type header struct {
	Format int    `json:"format"`
	UUID   string `json:"uuid"`
	Salt   []byte `json:"salt,omitempty"`
	Key    []byte `json:"key,omitempty"` // sealed with the key of the passphrase
}

// Access holds what Open needs.
type Access struct {
	UUID string   `json:"uuid"`
	Key  seal.Key `json:"key,omitempty"` // empty if the repository is not encrypted
}

// Repository is an open repository.
type Repository struct {
	store objectstore.Store
	key   seal.Key
	// renewEvery replaces markerRenewal in tests.
	renewEvery time.Duration
	onRead     func() // is set by Transfer.ReportReads
}

// Init unlocks the repository in a store, or creates one if the store has none. A new repository is
// encrypted unless the passphrase is empty.
func Init(ctx context.Context, store objectstore.Store, passphrase string) (a Access, created bool, err error) {
	h, err := readHeader(ctx, store)
	switch {
	case errors.Is(err, ErrNoRepository):
		a, err = create(ctx, store, passphrase)
		return a, true, err
	case err != nil:
		return a, false, err
	case len(h.Key) == 0 && passphrase != "":
		return a, false, ErrNotEncrypted
	case len(h.Key) > 0:
		if a.Key, err = passphraseKey(passphrase, h.Salt).Open(h.UUID, h.Key); err != nil {
			return a, false, ErrPassphrase
		}
	}
	a.UUID = h.UUID
	return a, false, nil
}

// Open opens a repository. It fails if the store holds none or another one, as it does when a
// filesystem is not mounted.
func Open(ctx context.Context, store objectstore.Store, a Access) (*Repository, error) {
	h, err := readHeader(ctx, store)
	if err != nil {
		return nil, err
	}
	if h.UUID != a.UUID {
		return nil, fmt.Errorf("the location holds repository %s instead of %s", h.UUID, a.UUID)
	}
	return &Repository{store: store, key: a.Key}, nil
}

// passphraseKey uses the second recommended parameters of RFC 9106, section 4.
func passphraseKey(passphrase string, salt []byte) seal.Key {
	return argon2.IDKey([]byte(passphrase), salt, 3, 64<<10, 4, seal.KeySize)
}

func create(ctx context.Context, store objectstore.Store, passphrase string) (a Access, err error) {
	if ids, err := listIDs(ctx, store, manifestDir); err != nil {
		return a, err
	} else if len(ids) > 0 {
		return a, fmt.Errorf("the location has backups, but the object %s and its copy are missing", headerName)
	}
	a.UUID = uuid.NewString()
	h := header{Format: format, UUID: a.UUID}
	if passphrase != "" {
		h.Salt = []byte(rand.Text())
		if a.Key, err = seal.New(rand.Reader); err != nil {
			return a, err
		}
		if h.Key, err = passphraseKey(passphrase, h.Salt).Seal(h.UUID, a.Key, rand.Reader); err != nil {
			return a, err
		}
	}
	for _, name := range headerNames {
		if err := (&Repository{store: store}).putJSON(ctx, name, headerName, h); err != nil {
			return a, err
		}
	}
	return a, nil
}

// readHeader returns the first intact copy of the header. If there is none, an I/O error takes precedence,
// because that copy may be intact.
func readHeader(ctx context.Context, store objectstore.Store) (h header, err error) {
	var unreadable error
	failure := ErrNoRepository
	for _, name := range headerNames {
		switch err := (&Repository{store: store}).getJSON(ctx, name, headerName, &h); {
		case errors.Is(err, objectstore.ErrNotFound):
		case isCorrupt(err):
			failure = fmt.Errorf("%w: %s: %w", ErrNoHeader, name, err)
		case errors.Is(err, syscall.EIO):
			unreadable = fmt.Errorf("read %s: %w", name, err)
		case err != nil:
			return h, fmt.Errorf("read %s: %w", name, err)
		case h.Format != format:
			return h, fmt.Errorf("the repository has format %d, but this version reads only format %d", h.Format, format)
		default:
			return h, nil
		}
	}
	return h, cmp.Or(unreadable, failure)
}

// wrap returns the object for a payload. The label ties the object to its place in the repository.
func (r *Repository) wrap(label string, payload []byte) ([]byte, error) {
	if len(r.key) > 0 {
		return r.key.Seal(label, payload, rand.Reader)
	}
	return append(payload, checksum(label, payload)...), nil
}

func checksum(label string, payload []byte) []byte {
	h := sha256.New()
	h.Write([]byte(label + "\x00"))
	h.Write(payload)
	return h.Sum(nil)
}

// get reads and checks an object, and returns its payload. It reads a missing or corrupt object twice,
// because a proxy may have given one wrong response.
func (r *Repository) get(ctx context.Context, name, label string, limit int64) ([]byte, error) {
	payload, err := r.getOnce(ctx, name, label, limit)
	if isCorrupt(err) || errors.Is(err, objectstore.ErrNotFound) {
		return r.getOnce(ctx, name, label, limit)
	}
	return payload, err
}

func (r *Repository) getOnce(ctx context.Context, name, label string, limit int64) ([]byte, error) {
	object, err := r.store.Get(ctx, name, limit)
	if err != nil {
		return nil, err
	}
	if len(r.key) > 0 {
		if payload, err := r.key.Open(label, object); err == nil {
			return payload, nil
		}
	} else if n := len(object) - sha256.Size; n >= 0 && bytes.Equal(object[n:], checksum(label, object[:n])) {
		return object[:n], nil
	}
	return nil, errChecksum
}

func (r *Repository) getJSON(ctx context.Context, name, label string, v any) error {
	payload, err := r.get(ctx, name, label, maxDocument)
	if err == nil && json.Unmarshal(payload, v) != nil {
		return errMalformed
	}
	return err
}

func (r *Repository) putJSON(ctx context.Context, name, label string, v any) error {
	payload, err := json.Marshal(v)
	if err != nil {
		return err
	}
	object, err := r.wrap(label, append(payload, '\n'))
	if err != nil {
		return err
	}
	if err := r.store.Put(ctx, name, object); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}
