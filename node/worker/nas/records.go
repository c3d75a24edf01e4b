package nas

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// This file keeps a share from serving the files of an earlier share with its name.

const recordsFile = nasconf.StateDir + "/access.json"

// shareRecord is what the volume records about the directory of a share.
type shareRecord struct {
	// FreshID is that of the last share that found the directory empty.
	FreshID string `json:"fresh_id,omitempty"`
	// WholeTree is set once the directory is no longer maintained as in release 0.3.0.
	WholeTree bool `json:"whole_tree,omitempty"`
	// Legacy is nasacl.Policy.Legacy.
	Legacy string `json:"legacy,omitempty"`
	// CustomTop is set if an administrator had restricted the directory in release 0.3.0.
	CustomTop bool `json:"custom_top,omitempty"`
	// Names is a copy of the directory's namesAttribute, which rsync -X removes.
	Names string `json:"names,omitempty"`
	// Applied is the digest of the policy that has been applied to all files.
	Applied string `json:"applied,omitempty"`
	// Adoptions has the last adoption IDs that need no more work, oldest first. The earlier ones are
	// kept, because a restored cluster state has one of them.
	Adoptions []string `json:"adoptions,omitempty"`
}

// finishAdoption adds an ID to Adoptions, without changing the copies of the record.
func (r *shareRecord) finishAdoption(id string) {
	const kept = 64
	if id != "" && !slices.Contains(r.Adoptions, id) {
		r.Adoptions = slices.Concat(r.Adoptions[max(0, len(r.Adoptions)+1-kept):], []string{id})
	}
}

// readRecords returns the records in a file. A missing or damaged file has none.
func readRecords(path string) (map[string]shareRecord, error) {
	text, err := readStateFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	var records map[string]shareRecord
	if json.Unmarshal(text, &records) != nil || records == nil {
		return map[string]shareRecord{}, nil
	}
	return records, nil
}

func (a *accessState) load() (err error) {
	if a.records == nil {
		a.records, err = readRecords(recordsFile)
		a.stored = maps.Clone(a.records)
	}
	return err
}

// store writes the records if they have changed.
func (a *accessState) store() error {
	if reflect.DeepEqual(a.records, a.stored) {
		return nil
	}
	text, _ := json.Marshal(a.records) // strings always marshal
	if err := durable.WriteFile(recordsFile, text, 0o600); err != nil {
		return fmt.Errorf("record the shares on the volume: %w", err)
	}
	a.stored = maps.Clone(a.records)
	return nil
}

// claim returns an error if a new share would serve old files.
func (a *accessState) claim(share nasconf.Share, dir string) error {
	if err := a.load(); err != nil {
		return err
	}
	_, missing := os.Lstat(dir)
	if !errors.Is(missing, os.ErrNotExist) && (share.FreshID == "" || share.FreshID == a.stored[share.Name].FreshID) {
		return nil
	}
	if hasFiles(dir) {
		return fmt.Errorf("it is not served, because its directory has the files of an earlier share; check its settings, and run %s",
			advice.Run("share edit %s --reuse-files", share.Name))
	}
	if missing == nil { // the permissions of the earlier share go with its directory
		if err := os.Remove(dir); err != nil {
			return err
		}
	}
	a.records[share.Name] = shareRecord{FreshID: share.FreshID}
	delete(a.jobs, share.Name)
	return a.store()
}

// hasFiles reports whether a directory exists and is not known to be empty.
func hasFiles(dir string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	defer f.Close()
	_, err = f.Readdirnames(1)
	return !errors.Is(err, io.EOF)
}

// unserved returns the directories that have files but no share.
func (s *server) unserved() (names []string) {
	entries, _ := os.ReadDir(nasconf.SharesDir) // claim repeats the check
	for _, e := range entries {
		_, served := s.config.Shares[e.Name()]
		if !served && e.IsDir() && e.Name() != nasconf.SnapshotsName && hasFiles(filepath.Join(nasconf.SharesDir, e.Name())) {
			names = append(names, e.Name())
		}
	}
	return names
}

// oldVolume is what the server has read from a snapshot. It reads a snapshot only once, because a
// lost disk would block it.
type oldVolume struct {
	records map[string]shareRecord
	tops    map[string]nasacl.File
}

// mayOffer reports whether the snapshot that is mounted on root may be a previous version of a share.
// It must have that share's files. An NFSv3 client can mount a version without passing its parent, so
// the version's own top directory must then keep out everyone whom the share does not admit.
func (s *server) mayOffer(root, name string) bool {
	old, share := s.access.snapshots[root], s.config.Shares[name]
	if old == nil {
		var err error
		if old, err = readOldVolume(root); err != nil {
			fmt.Fprintln(os.Stderr, "read a previous version:", err)
			return false
		}
		if s.access.snapshots == nil {
			s.access.snapshots = map[string]*oldVolume{}
		}
		s.access.snapshots[root] = old
	}
	top, exists := old.tops[name]
	if !exists {
		return true // the caller finds that the share is newer, or refuses a symbolic link
	}
	return (share.FreshID == "" || share.FreshID == old.records[name].FreshID) && (!s.NFS3 || s.access.policies[name].KeepsOut(top))
}

func readOldVolume(root string) (*oldVolume, error) {
	shares := filepath.Join(root, filepath.Base(nasconf.SharesDir))
	records := filepath.Join(root, filepath.Base(nasconf.StateDir), filepath.Base(recordsFile))
	if err := refuseLinks(shares, records); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(shares)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	old := &oldVolume{tops: map[string]nasacl.File{}}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		if old.tops[e.Name()], err = readPermissions(filepath.Join(shares, e.Name())); err != nil {
			return nil, err
		}
	}
	old.records, err = readRecords(records)
	return old, err
}

// forgetSnapshots drops what mayOffer has read from the snapshots that are no longer mounted.
func (s *server) forgetSnapshots() {
	mounted := map[string]bool{}
	for _, x := range s.config.Snapshots {
		mounted[nashost.Inside.Path(nashost.SnapshotsDir, x.Volume)] = true
	}
	maps.DeleteFunc(s.access.snapshots, func(root string, _ *oldVolume) bool { return !mounted[root] })
}
