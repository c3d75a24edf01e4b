// Package drill implements "clusteradm volume drill". A drill writes to a scratch volume while an administrator
// causes failures, and keeps the record of its flushed writes in a file on its own machine.
package drill

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/scratch"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const (
	// volumeSize holds the writes of more than a minute, which is longer than any disk keeps them in its cache.
	volumeSize = 32 << 20
	// writeInterval limits the load to 100 writes a second.
	writeInterval = 10 * time.Millisecond
	// saveInterval is the rest between two updates of the record. If the drill's own machine loses power, the
	// writes since the last update are not verified.
	saveInterval   = 50 * time.Millisecond
	reportInterval = 10 * time.Second
	lookupTimeout  = 2 * time.Second
	lookupInterval = 3 * time.Second
	maxPauses      = 100
)

// Pause is a time in which the volume did not respond.
type Pause struct {
	Ended    time.Time     `json:"ended"`
	Duration time.Duration `json:"duration_ns"`
	Node     string        `json:"node"` // served the volume afterwards
}

// Result is the outcome of a verification.
type Result struct {
	Volume  string    `json:"volume"`
	UUID    string    `json:"uuid"`
	Started time.Time `json:"started"`
	Writes  uint64    `json:"writes"`  // acknowledged and flushed
	Checked int       `json:"checked"` // blocks that the verification has read back
	Lost    uint64    `json:"lost"`    // flushed writes that were lost
	// LostWrites has the numbers of those writes.
	LostWrites   []scratch.Range `json:"lost_writes"`
	Errors       int             `json:"errors"` // commands that failed and were repeated
	Pauses       int             `json:"pauses"`
	LongestPause time.Duration   `json:"longest_pause_ns"`
	// RecentPauses lists the last 100 pauses.
	RecentPauses []Pause `json:"recent_pauses"`
	// Kept is set if the volume and the record still exist.
	Kept bool `json:"kept"`
}

// Options are the settings of the command.
type Options struct {
	Client *api.Client
	Dir    string // of the records
	// Print prints a line about an event.
	Print func(format string, a ...any)
}

// Drill is a drill whose record this process has locked. The caller must call Close.
type Drill struct {
	client *api.Client
	file   *recordFile
	disk   disk
	writer scratch.Writer
	report scratch.Reporter

	mu     sync.Mutex // guards record, and serializes the updates of file
	record record
}

func newDrill(o Options, file *recordFile, r record) *Drill {
	d := &Drill{client: o.Client, file: file, record: r, disk: disk{lun: r.Volume}}
	d.report = scratch.Reporter{Node: d.disk.node, Print: o.Print, Every: reportInterval}
	d.writer = scratch.Writer{Disk: &d.disk, Record: r.Writer, Interval: writeInterval, Flush: true, OnPause: d.paused, OnLoss: d.lost}
	return d
}

// Start creates the volume and the record of a drill, and logs in. If it fails, it leaves neither behind.
func Start(ctx context.Context, o Options, replicas int, nodes []string) (*Drill, error) {
	if err := createDir(o.Dir); err != nil {
		return nil, fmt.Errorf("create the directory for the record of the drill: %w", err)
	}
	v, err := scratch.Create(ctx, o.Client, api.ScratchCreate{Purpose: api.ScratchDrill, Size: volumeSize, Replicas: replicas, Nodes: nodes})
	if err != nil {
		return nil, err
	}
	file, err := lockRecord(o.Dir, v.Name)
	if err != nil {
		_ = v.Delete(ctx) // status names a volume that is left
		return nil, err
	}
	d := newDrill(o, file, record{Version: recordVersion, Volume: v.Scratch, Started: time.Now().UTC(),
		Writer: scratch.NewRecord(volumeSize / scratch.BlockSize)})
	if err = d.save(); err == nil {
		if err = d.disk.login(ctx); err != nil {
			err = api.Errorf(api.CodeUnreachable, "clusteradm portal list, and check that this machine can reach these addresses",
				"volume drill: log in to %s: %v", v.Name, err)
		}
	}
	if err != nil {
		_ = d.Delete(ctx) // status names a volume that is left
		d.Close()
		return nil, err
	}
	return d, nil
}

// Open returns the drill of a volume that Recorded lists.
func Open(o Options, volume string) (*Drill, error) {
	file, err := lockRecord(o.Dir, volume)
	if err != nil {
		return nil, err
	}
	r, err := file.read()
	if err != nil {
		file.close()
		return nil, err
	}
	return newDrill(o, file, r), nil
}

// Close logs out and unlocks the record.
func (d *Drill) Close() {
	d.disk.logout()
	d.file.close()
}

// Volume returns the description of the volume at the start of the drill.
func (d *Drill) Volume() api.Scratch { return d.disk.lun }

// Write writes until ctx ends. It returns an error only if it cannot save the record, or if the volume is gone.
func (d *Drill) Write(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	d.writer.OnError = func(err error) error {
		d.report.Printf("I/O error, which a host would have seen too: %v", err)
		if (env.Real{}).Sleep(ctx, retryInterval) == nil {
			_ = d.disk.login(ctx) // it fails only when ctx has ended
		}
		return nil
	}
	group.Go(func() error { return d.Remains(d.report.Run(ctx, &d.writer)) })
	group.Go(func() error { return d.watchVolume(ctx) })
	group.Go(func() error { return d.keepSaving(ctx) })
	if err := group.Wait(); err != nil {
		return err
	}
	return d.Remains(d.save())
}

// keepSaving saves the record in the background, so that a slow local disk is not taken for a pause of the cluster.
func (d *Drill) keepSaving(ctx context.Context) error {
	var saved uint64
	for (env.Real{}).Sleep(ctx, saveInterval) == nil {
		if r, _ := d.writer.Progress(); r.Writes != saved {
			if err := d.save(); err != nil {
				return d.Remains(err)
			}
			saved = r.Writes
		}
	}
	return nil
}

func (d *Drill) save() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.record.Writer, _ = d.writer.Progress()
	return d.file.write(d.record)
}

func (d *Drill) paused(length time.Duration) {
	d.report.Pause(length)
	d.mu.Lock()
	defer d.mu.Unlock()
	all := append(d.record.Pauses, Pause{Ended: time.Now().UTC(), Duration: length, Node: d.disk.node()})
	d.record.Pauses = all[max(0, len(all)-maxPauses):]
}

func (d *Drill) lost(ranges []scratch.Range) error {
	for _, r := range ranges {
		if r.First == r.Last {
			d.report.Printf("LOST: flushed write %d", r.First)
		} else {
			d.report.Printf("LOST: flushed writes %d to %d", r.First, r.Last)
		}
	}
	return d.save()
}

// Verify logs in again, and reads back the last flushed write of each block. It waits for the volume until
// ctx ends.
func (d *Drill) Verify(ctx context.Context) (Result, error) {
	if d.isGone(ctx) {
		return Result{}, d.goneError()
	}
	checked, err := 0, d.disk.login(ctx)
	if err == nil {
		checked, err = d.writer.Verify(ctx)
	}
	v, r := d.Volume(), d.writer.Record
	if err != nil {
		code := api.CodeInternal
		if ctx.Err() != nil {
			code = api.CodeTimeout
		}
		return Result{}, api.Errorf(code, advice.Run("volume drill %s --verify", v.Name)+", when status shows that the volume is served",
			"volume drill: cannot verify %s: %v", v.Name, err)
	}
	return Result{Volume: v.Name, UUID: v.UUID, Started: d.record.Started, Writes: r.Writes, Checked: checked, Lost: r.LostWrites(),
		LostWrites: append([]scratch.Range{}, r.Lost...), Errors: r.Errors, Pauses: r.Pauses, LongestPause: r.LongestPause,
		RecentPauses: append([]Pause{}, d.record.Pauses...), Kept: true}, nil
}

// isGone reports whether the cluster says that the volume no longer exists. The API may be down in a drill.
func (d *Drill) isGone(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	_, err := api.Call(ctx, d.client, api.RouteGetVolume, api.ByName{Name: d.Volume().UUID})
	if err == nil || api.AsError(err).Code != api.CodeNotFound {
		return false
	}
	status, err := api.Call(ctx, d.client, api.RouteGetStatus, api.None{})
	// A node without a leader responds from its own state, which may not have the volume yet.
	return err == nil && !status.Stale && !slices.ContainsFunc(status.Volumes, func(v api.Volume) bool { return v.UUID == d.Volume().UUID })
}

// watchVolume returns an error when the writer waits for a volume that no longer exists, or nil when ctx ends.
func (d *Drill) watchVolume(ctx context.Context) error {
	for (env.Real{}).Sleep(ctx, lookupInterval) == nil {
		if _, waiting := d.writer.Progress(); waiting > lookupInterval && d.isGone(ctx) {
			return d.goneError()
		}
	}
	return nil
}

func (d *Drill) goneError() error {
	name := d.Volume().Name
	return api.Errorf(api.CodeNotFound, "check --addr, or remove the record with "+advice.Run("volume drill %s --discard", name),
		"volume drill: the cluster has no volume %s, so it was either discarded or lost", name)
}

// Remains adds to an error that the volume and the record of the drill still exist. It returns nil if err is nil.
func (d *Drill) Remains(err error) error {
	if err == nil {
		return nil
	}
	e, name := api.AsError(err), d.Volume().Name
	return api.Errorf(e.Code, advice.Run("volume drill %s --verify", name), "volume drill: %s; the volume %s remains", e.Message, name)
}

// Delete erases the volume, and then removes the record.
func (d *Drill) Delete(ctx context.Context) error {
	d.disk.logout()
	return deleteBoth(ctx, d.client, d.Volume().UUID, d.file)
}

// deleteBoth deletes a volume, and its record unless file is nil. The record of a volume that has been put to
// other use is worthless, so it is removed although the volume stays.
func deleteBoth(ctx context.Context, c *api.Client, uuid string, file *recordFile) error {
	err := scratch.Delete(ctx, c, uuid)
	if file == nil || err != nil && api.AsError(err).Code != api.CodeRefused {
		return err
	}
	return cmp.Or(file.remove(), err)
}

// Discard erases the volume of a drill without a verification. It also removes the record, if this machine
// has one.
func Discard(ctx context.Context, o Options, volume string) error {
	names, err := Recorded(o.Dir)
	if err != nil {
		return err
	}
	var file *recordFile
	if slices.Contains(names, volume) {
		if file, err = lockRecord(o.Dir, volume); err != nil {
			return err
		}
		defer file.close()
		if r, err := file.read(); err == nil {
			return deleteBoth(ctx, o.Client, r.Volume.UUID, file)
		}
	}
	v, err := api.Call(ctx, o.Client, api.RouteGetVolume, api.ByName{Name: volume})
	switch {
	case err == nil:
		return deleteBoth(ctx, o.Client, v.UUID, file)
	case file != nil && api.AsError(err).Code == api.CodeNotFound:
		return file.remove()
	}
	return err
}
