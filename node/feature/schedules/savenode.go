package schedules

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
)

// This file has a node's part of a scheduled save.

// pathSave is the route on which the leader requests a scheduled save from a node.
const pathSave = "/v1/cluster/scheduled-save"

// saveRequest requests the save for a run, whose parameters the node reads from the cluster state.
// If Check is set instead, the node only checks that it could save with those parameters.
type saveRequest struct {
	Schedule string       `json:"schedule,omitempty"`
	Run      string       `json:"run,omitempty"`
	Check    *api.SaveJob `json:"check,omitempty"`
	// Salt is the key of saveReply.Digest.
	Salt string `json:"salt"`
}

type saveReply struct {
	File string `json:"file,omitempty"`
	// Digest is an HMAC of the passphrase, which the leader compares between nodes and then discards.
	Digest []byte `json:"digest"`
}

var routeSave = httpapi.NodeRoute[saveRequest, saveReply]("POST", pathSave, api.ForMembers)

func (j *saveJob) handle(ctx context.Context, _ api.Principal, q saveRequest) (saveReply, error) {
	// Other members must not get a digest, against which they could test guesses of the passphrase.
	if leader, _ := j.Leader(); leader.Name == "" || leader.Name != httpapi.CallerOf(ctx).ID.Name {
		return saveReply{}, api.Errorf(api.CodeConflict, "repeat the command", "only the current leader may request a scheduled save")
	}
	return j.serve(ctx, q)
}

// serve executes a request on this node. It does not wait beyond ctx for a filesystem that hangs,
// such as an NFS mount, and then refuses further requests for that schedule until the access returns.
func (j *saveJob) serve(ctx context.Context, q saveRequest) (saveReply, error) {
	key := q.Schedule
	if q.Check != nil {
		key = q.Check.Directory // no schedule has such a name
	}
	hint := "check the filesystem of the directory on " + j.Self().Node
	if _, busy := j.busy.LoadOrStore(key, true); busy {
		return saveReply{}, api.Errorf(api.CodeConflict, hint, "an earlier access to the directory has not finished")
	}
	done := make(chan nodeResult, 1)
	go func() { // not awaited, because a system call on a hung filesystem cannot be interrupted
		var r nodeResult
		r.saveReply, r.err = j.execute(ctx, q)
		j.busy.Delete(key)
		done <- r
	}()
	select {
	case r := <-done:
		return r.saveReply, r.err
	case <-ctx.Done():
		return saveReply{}, api.Errorf(api.CodeTimeout, hint, "the save did not finish in time")
	}
}

func (j *saveJob) execute(ctx context.Context, q saveRequest) (reply saveReply, err error) {
	p, number := q.Check, uint64(0)
	if p == nil {
		if p, number, err = j.currentRun(ctx, q); err != nil {
			return reply, err
		}
	}
	passphrase, err := j.readPassphrase(p.PassphraseFile)
	if err != nil {
		return reply, err
	}
	mac := hmac.New(sha256.New, []byte(q.Salt))
	mac.Write([]byte(passphrase))
	reply.Digest = mac.Sum(nil)

	node := j.Self().Node
	if info, err := os.Stat(p.Directory); err != nil || !info.IsDir() {
		// The directory is never created here, because its filesystem may not be mounted.
		return reply, api.Errorf(api.CodeRefused, "create or mount the directory on "+node,
			"%s does not exist or is not an accessible directory", p.Directory)
	}
	if q.Check != nil {
		return reply, j.check(p)
	}

	files := saveFiles{list: filepath.Join(j.Config.DataDir, "schedules", q.Schedule+".json"), dir: p.Directory,
		cluster: j.Self().Cluster}
	reply.File, err = files.add(q.Run, p.Keep, func() (string, []byte, error) {
		saved, err := j.encode(passphrase)
		return fmt.Sprintf("%s.%s.%s.%s.%d.bh", saved.Cluster, q.Schedule, node, saved.Time.Format("20060102T150405Z"),
			number), saved.File, err
	})
	if _, ok := errors.AsType[*api.Error](err); err != nil && !ok {
		err = api.Errorf(api.CodeInternal, "make sure that the directory on "+node+" is writable and has free space", "%v", err)
	}
	return reply, err
}

// currentRun returns the parameters and the number of the requested run, if it is in progress.
func (j *saveJob) currentRun(ctx context.Context, q saveRequest) (p *api.SaveJob, number uint64, err error) {
	if err := j.Current(ctx); err != nil {
		return nil, 0, api.Errorf(api.CodeNoQuorum, "", "read the current cluster state: %v", err)
	}
	rec, err := read(j.Host, q.Schedule)
	if err != nil {
		return nil, 0, err
	}
	if rec == nil || rec.Job != api.JobSave || rec.Current == "" || rec.Current != q.Run {
		return nil, 0, api.Errorf(api.CodeConflict, "", "the run of schedule %s is not in progress", q.Schedule)
	}
	err = json.Unmarshal(rec.Params, &p)
	return p, rec.Runs[0].Number, err
}

// readPassphrase reads a passphrase file by the same rules as clusteradm init --restore.
func (j *saveJob) readPassphrase(path string) (string, error) {
	refuse := func(why string) error {
		return api.Errorf(api.CodeRefused, "write the passphrase to that file on "+j.Self().Node+", with mode 600",
			"the passphrase file %s %s", path, why)
	}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return "", refuse("does not exist or is not a regular file")
	}
	b, err := textfile.ReadFile(path, textfile.MaxSecret)
	if err != nil {
		return "", refuse("cannot be read: " + err.Error())
	}
	if b, err = textfile.Line(b); err != nil || len(b) < savefile.MinPassphrase {
		return "", refuse(fmt.Sprintf("must contain one line of at least %d bytes", savefile.MinPassphrase))
	}
	return string(b), nil
}

// check returns an error if the paths of a new schedule are unsafe or the directory is not writable.
func (j *saveJob) check(p *api.SaveJob) error {
	node := j.Self().Node
	if info, err := os.Stat(p.PassphraseFile); err == nil && info.Mode().Perm()&0o077 != 0 {
		return api.Errorf(api.CodeRefused, "set its mode to 600 on "+node,
			"other users have access to the passphrase file %s", p.PassphraseFile)
	}
	if savefile.Within(p.PassphraseFile, p.Directory) {
		return api.Errorf(api.CodeRefused, "move the passphrase file to another directory",
			"the passphrase file is in the directory of the saves, so any copy of that directory would expose the cluster's keys")
	}
	for _, own := range []string{j.Config.DataDir, j.Config.RunDir} {
		if savefile.Within(p.Directory, own) {
			return api.Errorf(api.CodeRefused, "choose another directory",
				"%s is inside %s, so the saves would be lost together with the node's state", p.Directory, own)
		}
	}
	probe, err := os.CreateTemp(p.Directory, ".blockhouse-check-*")
	if err == nil {
		err = errors.Join(probe.Sync(), probe.Close(), os.Remove(probe.Name()), durable.SyncDir(p.Directory))
	}
	if err != nil {
		return api.Errorf(api.CodeRefused, "make the directory writable on "+node, "write a test file: %v", err)
	}
	return nil
}
