package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

const (
	// saveDir has the description of each saved cluster, and saveFileDir has its file.
	saveDir     = "saves"
	saveFileDir = "saved-clusters"
	// saveMagic starts the file of a saved cluster.
	saveMagic = "BHRPSAVE"
	// keptSaves is the number of newest saves of a schedule that stay even if no backup needs them.
	keptSaves = 3
	// maxSaveBackups keeps the description of a save below maxDocument.
	maxSaveBackups = 20000
)

// ErrSaveDamaged means that the file of a saved cluster is missing or cannot be used.
var ErrSaveDamaged = errors.New("the saved cluster is missing or damaged")

// Save describes a saved cluster in a repository.
type Save struct {
	ID string `json:"id"`
	// Cluster is the UUID of the cluster.
	Cluster string `json:"cluster"`
	// Sequence orders the saves of one cluster. It grows with each save, even after the cluster's clock
	// or its Raft log has gone back.
	Sequence uint64 `json:"sequence"`
	// Damage is the reason why the description is unreadable. The following fields are then empty, but
	// the file may still be intact.
	Damage string `json:"damage,omitempty"`

	ClusterName string    `json:"cluster_name,omitempty"`
	Schedule    string    `json:"schedule,omitempty"`
	Run         string    `json:"run,omitempty"` // ID of the schedule's run
	Time        time.Time `json:"time,omitzero"`
	// Backups lists the schedule's backups for which this is the first save.
	Backups []string `json:"backups,omitempty"`
}

var savePattern = regexp.MustCompile(`^([0-9a-f-]{36})-([0-9]{10})-[0-9a-f]{8}$`)

// parseSaveID returns what the ID of a save reveals.
func parseSaveID(id string) (Save, error) {
	m := savePattern.FindStringSubmatch(id)
	if m == nil {
		return Save{}, fmt.Errorf("invalid ID of a saved cluster %.80q", id)
	}
	sequence, err := strconv.ParseUint(m[2], 10, 64)
	return Save{ID: id, Cluster: m[1], Sequence: sequence}, err
}

// SavePassphrase returns the passphrase with which the saved clusters in a repository are encoded.
func SavePassphrase(repositoryKey seal.Key) string { return hex.EncodeToString(repositoryKey) }

// Saves returns the saved clusters, ordered by cluster, and oldest first within a cluster.
func (r *Repository) Saves(ctx context.Context) (saves []Save, _ error) {
	entries, err := r.store.List(ctx, saveDir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", saveDir, err)
	}
	for _, e := range entries {
		if s, err := parseSaveID(e.Name); err == nil {
			saves = append(saves, s)
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelManifests)
	for i := range saves {
		group.Go(func() error {
			s, name := &saves[i], saveDir+"/"+saves[i].ID
			if err := r.getJSON(ctx, name, name, s); isCorrupt(err) || errors.Is(err, objectstore.ErrNotFound) {
				s.Damage = err.Error()
			} else if err != nil {
				return fmt.Errorf("read %s: %w", name, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	slices.SortFunc(saves, func(a, b Save) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Sequence, b.Sequence), a.Time.Compare(b.Time))
	})
	return saves, nil
}

// WriteSave stores a saved cluster that is encoded with SavePassphrase, unless the repository has a save
// of the same run. It fills in the ID, the sequence and the backups of s, and returns the result.
func (r *Repository) WriteSave(ctx context.Context, s Save, file []byte) (Save, error) {
	if len(r.key) == 0 {
		return s, ErrNotEncrypted
	}
	saves, err := r.Saves(ctx)
	if err != nil {
		return s, err
	}
	s.Sequence = 1
	for _, earlier := range saves {
		if earlier.Cluster != s.Cluster {
			continue
		}
		if earlier.Run == s.Run {
			return earlier, nil
		}
		s.Sequence = earlier.Sequence + 1
	}
	s.ID = fmt.Sprintf("%s-%010d-%.4x", s.Cluster, s.Sequence, sha256.Sum256([]byte(s.Schedule)))
	if _, err := parseSaveID(s.ID); err != nil {
		return s, err
	}
	if s.Backups, err = r.backupsWithoutSave(ctx, s, saves); err != nil {
		return s, err
	}
	if err := r.putSaveFile(ctx, s.ID, file); err != nil {
		return s, err
	}
	name := saveDir + "/" + s.ID
	return s, r.putJSON(ctx, name, name, s)
}

// backupsWithoutSave returns the backups of the schedule of s that none of saves lists.
func (r *Repository) backupsWithoutSave(ctx context.Context, s Save, saves []Save) (ids []string, _ error) {
	l, err := r.listing(ctx)
	if err != nil {
		return nil, err
	}
	listed := map[string]bool{}
	for _, earlier := range saves {
		for _, id := range earlier.Backups {
			listed[id] = true
		}
	}
	c, err := r.readEntries(ctx, l, l.where(func(id string) bool { return !listed[id] }), r.entry)
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(c) {
		if e.Cluster == s.Cluster && e.Schedule == s.Schedule && len(ids) < maxSaveBackups {
			ids = append(ids, e.ID)
		}
	}
	return ids, nil
}

// putSaveFile writes the file of a save and reads it back, because older saves expire afterward.
func (r *Repository) putSaveFile(ctx context.Context, id string, file []byte) error {
	h, err := readHeader(ctx, r.store)
	if err != nil {
		return err
	}
	line, err := json.Marshal(h)
	if err != nil {
		return err
	}
	name := saveFileDir + "/" + id
	if err := r.store.Put(ctx, name, slices.Concat([]byte(saveMagic), line, []byte("\n"), file)); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	stored, err := r.ReadSave(ctx, id)
	if err == nil && !bytes.Equal(stored, file) {
		err = errChecksum
	}
	if err != nil {
		return fmt.Errorf("read %s back: %w", name, err)
	}
	return nil
}

// ReadSave returns the file that WriteSave has stored. The file has its own checksum.
func (r *Repository) ReadSave(ctx context.Context, id string) ([]byte, error) {
	if _, err := parseSaveID(id); err != nil {
		return nil, err
	}
	name := saveFileDir + "/" + id
	object, err := r.store.Get(ctx, name, api.MaxSaved+maxDocument)
	if isCorrupt(err) || errors.Is(err, objectstore.ErrNotFound) {
		return nil, fmt.Errorf("%w: %s: %w", ErrSaveDamaged, name, err)
	} else if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	_, file, _ := bytes.Cut(object, []byte("\n"))
	return file, nil
}

// IsSave reports whether object is a copy of the file of a saved cluster in a repository.
func IsSave(object []byte) bool { return bytes.HasPrefix(object, []byte(saveMagic)) }

// UnlockSave returns the saved cluster in an object for which IsSave is true, and the passphrase with
// which it is encoded. It needs only the repository's passphrase, and no access to the repository.
func UnlockSave(object []byte, passphrase string) (file []byte, filePassphrase string, _ error) {
	line, file, _ := bytes.Cut(bytes.TrimPrefix(object, []byte(saveMagic)), []byte("\n"))
	var h header
	if json.Unmarshal(line, &h) != nil {
		return nil, "", ErrSaveDamaged
	}
	key, err := passphraseKey(passphrase, h.Salt).Open(h.UUID, h.Key)
	if err != nil {
		return nil, "", ErrPassphrase
	}
	return file, SavePassphrase(key), nil
}

// ExpireSaves deletes the older saves of the cluster and the schedule of latest, and returns their
// number. It keeps the newest keptSaves, and each save that lists a backup that still has an object.
func (r *Repository) ExpireSaves(ctx context.Context, latest Save) (removed int, _ error) {
	saves, err := r.Saves(ctx)
	if err != nil {
		return 0, err
	}
	l, err := r.listing(ctx)
	if err != nil {
		return 0, err
	}
	c, err := r.readEntries(ctx, l, l.where(func(id string) bool { return !l.hasManifest(id) }), r.entry)
	if err != nil {
		return 0, err
	}
	unlisted := c.index()
	exists := func(id string) bool { return l.hasManifest(id) || unlisted[id] != nil }
	saves = slices.DeleteFunc(saves, func(s Save) bool {
		return s.Damage != "" || s.Cluster != latest.Cluster || s.Schedule != latest.Schedule || s.Sequence > latest.Sequence
	})
	for _, s := range saves[:max(0, len(saves)-keptSaves)] {
		if slices.ContainsFunc(s.Backups, exists) {
			continue
		}
		// The description is deleted last, so that the next run finds an interrupted removal.
		for _, name := range []string{saveFileDir + "/" + s.ID, saveDir + "/" + s.ID} {
			if err := r.store.Delete(ctx, name); err != nil {
				return removed, fmt.Errorf("delete %s: %w", name, err)
			}
		}
		removed++
	}
	return removed, nil
}
