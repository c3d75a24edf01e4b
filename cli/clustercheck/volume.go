package clustercheck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/internal/scratch"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/gauge"
)

const (
	maxReplicas = 3
	// measuredSize is the size of the volume whose speed is measured. The other volumes only serve for handovers.
	measuredSize = 64 << 20
	handoverSize = 1 << 20
	// volumeTimeout limits all I/O on one scratch volume, which usually takes less than ten seconds.
	volumeTimeout = 45 * time.Second
)

// measureVolumes measures a scratch volume, and a handover to each node. It leaves out the nodes with a faulty disk or
// link, because their load would only disturb hosts and repeat a finding.
func (c *check) measureVolumes(ctx context.Context) error {
	for i, nodes := range replicaGroups(eligibleNodes(&c.m)) {
		if i == 0 {
			c.m.Volume = &Volume{Replicas: nodes}
		}
		if err := c.useVolume(ctx, nodes, i == 0); err != nil {
			c.m.Volume.Error = fmt.Sprintf("with replicas on %s: %v", strings.Join(nodes, ", "), err)
			c.m.Volume.Remedy = api.AsError(err).Next
			break
		}
	}
	return ctx.Err()
}

// eligibleNodes returns the nodes that may get a replica of a scratch volume.
func eligibleNodes(m *Measurements) (names []string) {
	findings := Judge(m).Findings
	for i := range m.Nodes {
		n := &m.Nodes[i]
		faulty := slices.ContainsFunc(findings, func(f Finding) bool { return f.disturbsVolumes() && slices.Contains(f.Nodes, n.Name) })
		if n.speed() != nil && !n.Drained && !faulty {
			names = append(names, n.Name)
		}
	}
	return names
}

// replicaGroups returns the replicas of as many volumes as are needed to give every node one. The last group overlaps
// the one before it, because a handover needs another replica.
func replicaGroups(nodes []string) (groups [][]string) {
	for i := 0; i < len(nodes); i += maxReplicas {
		end := min(i+maxReplicas, len(nodes))
		groups = append(groups, nodes[max(end-maxReplicas, 0):end])
	}
	return groups
}

// useVolume creates, tests and deletes one scratch volume.
func (c *check) useVolume(ctx context.Context, nodes []string, measureSpeed bool) error {
	c.Progress("creating a scratch volume on " + strings.Join(nodes, ", "))
	q := api.ScratchCreate{Purpose: api.ScratchCheck, Size: handoverSize, Nodes: nodes}
	if measureSpeed {
		q.Size = measuredSize
	}
	v, err := retry(ctx, requestTimeout, func(ctx context.Context) (*scratch.Volume, error) { return scratch.Create(ctx, c.client, q) })
	if err != nil {
		return err
	}
	err = c.testVolume(ctx, v, measureSpeed)
	c.Progress("deleting the scratch volume")
	if failed := v.Delete(ctx); failed != nil && err == nil {
		return fmt.Errorf("delete %s, which now expires automatically: %w", v.Name, failed)
	}
	return err
}

func (c *check) testVolume(ctx context.Context, v *scratch.Volume, measureSpeed bool) error {
	ctx, cancel := context.WithTimeout(ctx, volumeTimeout)
	defer cancel()
	disk, err := scratch.Open(ctx, v.Scratch)
	if err != nil {
		return fmt.Errorf("log in from this machine: %w", err)
	}
	defer disk.Close()
	if measureSpeed {
		c.Progress("measuring the scratch volume")
		speed, err := gauge.Storage(ctx, gaugedDisk{disk}, v.Size)
		if err != nil {
			return fmt.Errorf("write: %w", err)
		}
		c.m.Volume.Speed = (*api.WriteSpeed)(&speed)
	}
	others := slices.DeleteFunc(slices.Clone(v.Replicas), func(n string) bool { return n == v.Primary })
	if len(others) == 0 {
		return nil
	}
	for _, to := range append(others, v.Primary) {
		c.Progress("measuring a handover to " + to)
		if err := c.handOver(ctx, v, disk, c.m.node(to)); err != nil {
			return fmt.Errorf("write during a handover to %s: %w", to, err)
		}
	}
	return nil
}

// handOver moves the volume to a node under a verifying writer, and records the result. It returns an error if the
// writer fails.
func (c *check) handOver(ctx context.Context, v *scratch.Volume, disk *scratch.Disk, to *Node) error {
	w := &scratch.Writer{Disk: disk, Record: scratch.NewRecord(handoverSize / scratch.BlockSize), Interval: time.Millisecond, Flush: true}
	writing, stop := context.WithCancel(ctx)
	var writer sync.WaitGroup
	var writeErr error
	writer.Go(func() { writeErr = w.Run(writing); stop() })
	// The second write has certainly begun after the call.
	awaitWrites := func() {
		before, _ := w.Progress()
		for now := before; now.Writes < before.Writes+2 && (env.Real{}).Sleep(writing, 5*time.Millisecond) == nil; {
			now, _ = w.Progress()
		}
	}
	awaitWrites()
	_, refusal := retry(ctx, requestTimeout, func(ctx context.Context) (api.Done, error) {
		return api.Call(ctx, c.client, api.RouteHandOverVolume, api.Named[api.VolumeHandover]{Name: v.UUID, Body: api.VolumeHandover{To: to.Name}})
	})
	awaitWrites()
	stop()
	if writer.Wait(); writeErr == nil {
		_, writeErr = w.Verify(ctx)
	}
	c.m.Volume.LostWrites += w.Record.LostWrites()
	if err := errors.Join(writeErr, ctx.Err()); err != nil {
		return err
	}
	if refusal != nil {
		to.HandoverError = refusal.Error()
	} else {
		to.HandoverPause = max(to.HandoverPause, w.Record.LongestPause)
	}
	return nil
}

// gaugedDisk presents a disk as a gauge.Device.
type gaugedDisk struct{ *scratch.Disk }

// Write implements gauge.Device.
func (d gaugedDisk) Write(ctx context.Context, p []byte, off int64) error {
	return d.WriteAt(ctx, p, off, 0)
}
