package volumebackup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

// StepWorker is the subcommand of "clusterd worker" that calls RunStep.
const StepWorker = "backup-step"

// reportInterval is the least time between two progress reports of a step.
const reportInterval = 200 * time.Millisecond

type stepKind string

const (
	stepInit    stepKind = "init"    // unlock or create the repository
	stepCheck   stepKind = "check"   // open the repository
	stepList    stepKind = "list"    // read the catalog
	stepLookup  stepKind = "lookup"  // read the catalog of one backup's chain
	stepWrite   stepKind = "write"   // write a backup
	stepVerify  stepKind = "verify"  // read and check a backup
	stepRestore stepKind = "restore" // fill a volume
	stepRemove  stepKind = "remove"  // delete backups, unless step.Backup lacks an object
)

// step is the input of the process that RunStep implements. It contains secrets.
type step struct {
	Kind       stepKind           `json:"kind"`
	Store      objectstore.Config `json:"store"`
	Access     repo.Access        `json:"access"`
	Passphrase string             `json:"passphrase,omitempty"`
	Rate       int64              `json:"rate,omitempty"`

	Backup     string   `json:"backup,omitempty"`
	Alone      bool     `json:"alone,omitempty"` // verify the backup without its parents
	Checkpoint int64    `json:"checkpoint,omitempty"`
	Remove     []string `json:"remove,omitempty"`

	Volume   string        `json:"volume,omitempty"` // UUID of the volume to read or to fill
	Snapshot uint64        `json:"snapshot,omitempty"`
	Manifest repo.Manifest `json:"manifest,omitzero"`
	Base     base          `json:"base,omitzero"`
	MaxChain int           `json:"max_chain,omitempty"`

	// The following three fields need clusterformat.KeyedRecords. They are the arguments of the methods Recent,
	// Related and Survey of repo.Repository.
	Select  *repo.Selection `json:"select,omitempty"`
	Related *repo.Relation  `json:"related,omitempty"`
	Last    string          `json:"last,omitempty"`

	markers
	// Salvage lets a restore continue past damage.
	Salvage *repo.Salvage `json:"salvage,omitempty"`

	SaveData saveData `json:"save_data,omitzero"`
}

// stepStatus is one line of the output of the process that RunStep implements.
type stepStatus struct {
	Progress repo.Progress `json:"progress,omitzero"`
	// Finished is set in the last line, which also has the following fields.
	Finished bool   `json:"finished,omitempty"`
	Error    string `json:"error,omitempty"`
	// Permanent reports that the step would fail again.
	Permanent bool `json:"permanent,omitempty"`
	// Refused reports that the repository has denied the access, or is full.
	Refused bool         `json:"refused,omitempty"`
	Damage  *repo.Damage `json:"damage,omitempty"`
	// InUse is set if a removal has left backups that a job is reading.
	InUse *repo.InUse `json:"in_use,omitempty"`
	// Noticed is damage that a restore has skipped or has not needed.
	Noticed *repo.Damage `json:"noticed,omitempty"`
	// Header is set if the step has checked the repository's header.
	Header *repo.HeaderCheck `json:"header,omitempty"`

	Access  repo.Access  `json:"access,omitzero"`
	Created bool         `json:"created,omitempty"`
	Catalog repo.Catalog `json:"catalog,omitempty"`
	Written repo.Written `json:"written,omitzero"`
	Chain   []string     `json:"chain,omitempty"` // the backups that were verified

	// Unreadable lists the volume's other backups whose manifests a write has found missing or damaged.
	Unreadable repo.Catalog `json:"unreadable,omitempty"`
	// Removing is the backup at which a removal has failed.
	Removing string `json:"removing,omitempty"`
	// Versioned reports that the bucket keeps the deleted objects as versions.
	Versioned bool `json:"versioned,omitempty"`

	SaveData saveData `json:"save_data,omitzero"`
}

// RunStep reads a step from in, runs it, and writes its progress and its result to out. It returns
// early when in is closed, which means that the control process has exited.
func RunStep(runDir string, in io.Reader, out io.Writer) error {
	if err := sched.Normal(); err != nil {
		return fmt.Errorf("reset the scheduling policy: %w", err)
	}
	// These calls are optional, and a container may deny them.
	_ = sched.Nice(5)
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("500"), 0)
	_ = os.WriteFile("/proc/self/comm", []byte("clusterd"), 0) // otherwise ps shows "exe"

	x := execution{worker: snapdata.Local(runDir), out: json.NewEncoder(out)}
	if err := json.NewDecoder(in).Decode(&x.step); err != nil {
		return fmt.Errorf("read the step: %w", err)
	}
	done := make(chan error, 2) // the process exits without waiting for the other goroutine
	go func() { done <- x.finish(x.run(context.Background())) }()
	go func() {
		_, err := io.Copy(io.Discard, in)
		done <- err
	}()
	return <-done
}

// execution is a step in its process.
type execution struct {
	step
	worker   *snapdata.Client
	out      *json.Encoder
	result   stepStatus
	reported time.Time
}

func (x *execution) report(p repo.Progress) {
	checkpoint := p.Checkpoint != x.result.Progress.Checkpoint
	x.result.Progress = p
	if checkpoint || time.Since(x.reported) >= reportInterval {
		x.reported = time.Now()
		_ = x.out.Encode(stepStatus{Progress: p}) // finish reports a broken pipe
	}
}

func (x *execution) finish(err error) error {
	x.result.Finished = true
	if err != nil {
		x.result.Error = fmt.Sprintf("%.500s", err.Error())
		x.result.Refused = objectstore.IsRefusal(err)
		x.result.Permanent = errors.As(err, &x.result.Damage) || errors.As(err, &x.result.InUse) || errors.Is(err, repo.ErrNotFound) ||
			errors.Is(err, repo.ErrPassphrase) || errors.Is(err, repo.ErrNotEncrypted) ||
			x.Kind == stepReadSave && errors.Is(err, repo.ErrSaveDamaged) ||
			x.Kind == stepWrite && errors.Is(err, block.ErrMedium)
	}
	return x.out.Encode(x.result)
}

func (x *execution) run(ctx context.Context) error {
	store, err := objectstore.New(x.Store)
	if err != nil {
		return err
	}
	if x.Kind == stepFind {
		return find(ctx, store)
	}
	if x.Kind == stepInit {
		if x.Access.UUID != "" { // a known repository is unlocked again, so none may be created
			if _, err := repo.Open(ctx, store, x.Access); err != nil {
				return err
			}
		}
		x.result.Access, x.result.Created, err = repo.Init(ctx, store, x.Passphrase)
		return err
	}
	r, err := repo.Open(ctx, store, x.Access)
	x.checkHeader(ctx, r, err)
	if err != nil {
		return err
	}
	if err = x.use(ctx, r.Transfer(x.Rate, x.report)); err != nil {
		// Objects also seem to be missing when their filesystem has just been unmounted.
		_, gone := repo.Open(ctx, store, x.Access)
		return cmp.Or(gone, err)
	}
	x.result.Versioned = objectstore.KeepsVersions(store)
	return nil
}

func (x *execution) use(ctx context.Context, t *repo.Transfer) (err error) {
	switch x.Kind {
	case stepCheck:
	case stepWriteSave, stepListSaves, stepReadSave, stepExpireSaves:
		err = x.useSaves(ctx, t.Repository)
	case stepList:
		x.result.Catalog, err = x.list(ctx, t)
	case stepLookup:
		x.result.Catalog, err = t.Lookup(ctx, x.Backup)
	case stepWrite:
		x.result.Written, err = x.write(ctx, t)
	case stepVerify:
		err = x.marked(ctx, t, x.verify)
	case stepRestore:
		err = x.marked(ctx, t, x.restore)
	case stepRemove:
		err = x.remove(ctx, t)
	default:
		err = fmt.Errorf("this version of clusterd has no backup step %q", x.Kind)
	}
	return err
}

func (x *execution) list(ctx context.Context, t *repo.Transfer) (repo.Catalog, error) {
	if x.Backup == "" { // a job lists only one volume, and its progress is in bytes
		t.ReportReads()
	}
	switch {
	case x.Select != nil:
		return t.Recent(ctx, *x.Select)
	case x.Related != nil:
		return t.Related(ctx, *x.Related)
	}
	return t.List(ctx, x.Backup)
}

func (x *execution) write(ctx context.Context, t *repo.Transfer) (repo.Written, error) {
	source, err := x.worker.Open(ctx, x.Volume, x.Snapshot)
	if err != nil {
		return repo.Written{}, fmt.Errorf("open the snapshot: %w", err)
	}
	defer source.Close()
	x.Manifest.Sequence, x.result.Unreadable, err = t.Survey(ctx, x.Manifest, x.Last)
	if err != nil {
		return repo.Written{}, err
	}
	return t.Write(ctx, x.Manifest, source, repo.Base{Parent: x.Base.Backup, MaxChain: x.MaxChain,
		Changed: func(ctx context.Context, off, n int64) ([]block.Extent, error) {
			return source.Changed(ctx, x.Base.Snapshot, off, n)
		}})
}
