package storage

import (
	"errors"
	"io/fs"
	"os"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A replica that has lost its metadata cannot show that it has only fallen behind. After a forced
// promotion or a forced quorum, it therefore counts as diverged, unless a mark shows that the worker
// has examined it since (SAFETY §1.48).

// noLineage is a value of replica.Options.MayFollow that no primary has.
const noLineage = "none"

// examinedMarkPath returns the path of the file that names the lineage from which a replica has not diverged.
func (f volumeFiles) examinedMarkPath(uuid string) string { return f.path(uuid, ".examined") }

func (f volumeFiles) isExamined(c *core.Config) bool {
	lineage, err := os.ReadFile(f.examinedMarkPath(c.UUID))
	return err == nil && string(lineage) == c.Lineage
}

// markExamined records that the replica has not diverged from the current lineage of its volume.
func (sa *setAsideStore) markExamined(rec *fsmstorage.Volume) {
	c, files := &rec.Config, sa.files()
	if rec.Forced == nil && !c.RolledBack() || isMissing(files.storePath(c.UUID)) || files.isExamined(c) {
		return
	}
	if err := durable.WriteFile(files.examinedMarkPath(c.UUID), []byte(c.Lineage), 0o600); err != nil {
		sa.log.Warn("cannot record that a replica has not diverged", zap.String("volume", rec.Name), zap.Error(err))
	}
}

// lacksMetadata reports whether the result of meta.Peek shows that a replica's metadata is missing or
// damaged, or was created again and is still empty.
func lacksMetadata(known *core.Config, err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, meta.ErrDamaged) || err == nil && known.UUID == ""
}

// mayHaveData reports whether a file is not known to be missing or to consist of holes.
func mayHaveData(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer f.Close()
	_, err = f.Seek(0, unix.SEEK_DATA)
	return !errors.Is(err, unix.ENXIO)
}

// divergenceWithoutMetadata is divergence for a replica that lacks its metadata.
func (sa *setAsideStore) divergenceWithoutMetadata(rec *fsmstorage.Volume, node string) string {
	c, files := &rec.Config, sa.files()
	switch own := c.Other(node); {
	case files.isExamined(c) || !mayHaveData(files.storePath(c.UUID)):
	case c.RolledBack():
		return lostForcedQuorum
	case rec.Forced != nil && !c.InSync(node) && (own == nil || own.State == core.NewCopy):
		return lostPromotion
	}
	return ""
}

// permitLineage returns replica.Options.MayFollow for the replica on node, and marks that replica if it
// has not diverged. keepBeforeOpen must have succeeded with the same record.
func (sa *setAsideStore) permitLineage(rec *fsmstorage.Volume, node string) string {
	c, files := &rec.Config, sa.files()
	if continuedWithout(rec, node) {
		sa.markExamined(rec)
		return c.Lineage
	}
	switch known, err := meta.Peek(files.replicaPath(c.UUID), c.UUID); {
	case known.Lineage == c.Lineage:
		sa.markExamined(rec)
	case !lacksMetadata(&known, err) || !mayHaveData(files.storePath(c.UUID)):
	case sa.divergenceWithoutMetadata(rec, node) != "":
		return noLineage
	default:
		return c.Lineage
	}
	return ""
}
