package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// The snapshots and backups are spread over so many volumes.
const growthVolumes = 20

// Each part has the volume "probe", on which its operations work.
var growthParts = []growthPart{
	{name: "volumes", nodes: 3, sizes: [2]int{30, 300}, replicas: 3, prepare: (*growthBench).createProbe,
		add: func(b *growthBench, ctx context.Context, i int) error { return b.createVolume(ctx, fmt.Sprint("v", i)) },
		operations: []growthOperation{
			{name: "create and erase a volume", run: (*growthBench).createAndErase},
			{name: "label a volume", run: (*growthBench).label},
			{name: "take and remove a snapshot", run: (*growthBench).takeAndRemove},
			{name: "status", listsAll: true, run: reading(api.PathStatus)},
		}},
	{name: "snapshots", nodes: 1, sizes: [2]int{100, 1000}, prepare: (*growthBench).createVolumes,
		add: func(b *growthBench, ctx context.Context, i int) error {
			return b.takeSnapshot(ctx, fmt.Sprint("v", i%growthVolumes), fmt.Sprint("s", i))
		},
		operations: []growthOperation{
			{name: "take and remove a snapshot", run: (*growthBench).takeAndRemove},
			{name: "label a volume", run: (*growthBench).label},
			{name: "list the snapshots", listsAll: true, run: reading(api.PathSnapshots)},
		}},
	{name: "backups", nodes: 1, sizes: [2]int{100, 1000}, prepare: (*growthBench).createRepository,
		add: func(b *growthBench, ctx context.Context, i int) error {
			return b.backUp(ctx, fmt.Sprint("v", i%growthVolumes))
		},
		operations: []growthOperation{
			{name: "back up a volume", run: func(b *growthBench, ctx context.Context, _ int) error { return b.backUp(ctx, "probe") }},
			{name: "label a volume", run: (*growthBench).label},
			{name: "list the backups", listsAll: true, run: reading(backupsPath)},
		}},
	{name: "erased volumes", nodes: 1, sizes: [2]int{100, 1000}, prepare: (*growthBench).createProbe, add: (*growthBench).createAndErase,
		operations: []growthOperation{
			{name: "create and erase a volume", run: (*growthBench).createAndErase},
			{name: "label a volume", run: (*growthBench).label},
		}},
}

const backupsPath = api.PathRepositories + "/bench/backups"

func reading(path string) func(*growthBench, context.Context, int) error {
	return func(b *growthBench, ctx context.Context, _ int) error {
		return b.client.Do(ctx, http.MethodGet, path, nil, nil)
	}
}

func (b *growthBench) post(ctx context.Context, path string, body any) error {
	return b.client.Do(ctx, http.MethodPost, path, body, nil)
}

// createVolume creates a volume with a replica on every node.
func (b *growthBench) createVolume(ctx context.Context, name string) error {
	return b.post(ctx, api.PathVolumes, api.VolumeCreate{Name: name, Size: 1 << 30, Replicas: len(b.c.cmds)})
}

func (b *growthBench) createProbe(ctx context.Context) error { return b.createVolume(ctx, "probe") }

func (b *growthBench) createVolumes(ctx context.Context) error {
	err := b.createProbe(ctx)
	for i := 0; i < growthVolumes && err == nil; i++ {
		err = b.createVolume(ctx, fmt.Sprint("v", i))
	}
	return err
}

func (b *growthBench) createRepository(ctx context.Context) error {
	dir := filepath.Join(b.dir, "repository")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if err := b.post(ctx, api.PathRepositories, api.RepositoryAdd{Name: "bench", Location: dir}); err != nil {
		return err
	}
	return b.createVolumes(ctx)
}

func (b *growthBench) createAndErase(ctx context.Context, i int) error {
	name := fmt.Sprint("claim", i)
	if err := b.createVolume(ctx, name); err != nil {
		return err
	}
	_, err := api.Delete(ctx, b.client, api.PathVolumes+"/"+name+"?now=true")
	return err
}

func (b *growthBench) label(ctx context.Context, i int) error {
	return b.post(ctx, api.PathVolumes+"/probe/labels", api.VolumeLabels{Set: api.Labels{"round": fmt.Sprint(i)}})
}

func (b *growthBench) takeSnapshot(ctx context.Context, volume, name string) error {
	return b.post(ctx, api.PathSnapshots, api.SnapshotCreate{Volumes: []string{volume}, Name: name})
}

func (b *growthBench) takeAndRemove(ctx context.Context, i int) error {
	name := fmt.Sprint("s", i)
	if err := b.takeSnapshot(ctx, "probe", name); err != nil {
		return err
	}
	_, err := api.Delete(ctx, b.client, api.PathSnapshots+"/probe/"+name)
	return err
}

// backUp returns when the backup is complete.
func (b *growthBench) backUp(ctx context.Context, volume string) error {
	job, err := api.Post[api.BackupJob](ctx, b.client, backupsPath, api.BackupCreate{Volume: volume})
	for err == nil && !job.State.Finished() {
		time.Sleep(100 * time.Millisecond)
		job, err = api.Get[api.BackupJob](ctx, b.client, api.PathBackupJobs+"/"+job.ID)
	}
	if err == nil && job.State != api.TaskDone {
		err = fmt.Errorf("back up %s: %s", volume, job.Why)
	}
	return err
}
