package savefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// ReadReplicas reads the metadata of the replicas in dir, the volume directory of a node. The map volumes
// has the UUIDs of the expected volumes, and whether the data of each is stored in dir too. The
// argument boot is the kernel's boot ID.
func ReadReplicas(dir, boot string, volumes map[string]bool) map[string]recovery.Metadata {
	out := map[string]recovery.Metadata{}
	for id, own := range volumes {
		c, err := readReplica(dir, boot, id, own)
		if err != nil {
			c = recovery.Metadata{Error: err.Error()}
		}
		c.LabelState = readLabel(dir, id).State
		out[id] = c
	}
	return out
}

func readReplica(dir, boot, id string, own bool) (recovery.Metadata, error) {
	img := filepath.Join(dir, id+".img")
	if own {
		if _, err := os.Stat(img); err != nil {
			return recovery.Metadata{}, missing(img, err)
		}
	}
	rep := filepath.Join(dir, id+".rep")
	d, err := meta.Look(rep, id)
	if err != nil {
		return recovery.Metadata{}, missing(rep, err)
	}
	if d.Config.UUID == "" || d.Boot == "" {
		return recovery.Metadata{}, errors.New("its replica was never in sync")
	}
	c := recovery.Metadata{Config: d.Config, Commit: d.Commit, Age: d.Age, Ages: d.Ages,
		Suspect: d.MayHaveLostWrites(boot) && len(d.Active) > 0}
	for _, path := range []string{img, filepath.Join(dir, id+".snap")} {
		if st, err := os.Stat(path); err == nil && st.ModTime().After(c.Written) {
			c.Written = st.ModTime().UTC()
		}
	}
	if mark, err := os.Stat(filepath.Join(dir, id+ipc.DiscardedSuffix)); err == nil && mark.Size() > 0 {
		c.Error = recovery.DiscardedError
	}
	return c, nil
}

func missing(path string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is missing", path)
	}
	return err
}
