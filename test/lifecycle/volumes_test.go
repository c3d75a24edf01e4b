package lifecycle

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// These limits keep a check of everything cheap.
const (
	maxVolumes   = 5 // including deleted volumes
	maxSnapshots = 4 // of one volume
	maxSize      = 2 << 20
)

const volumeRoute = api.PathVolumes + "/{name}"

// volumeKinds lists the operations on volumes and their data.
var volumeKinds = []kind{
	{name: "write", weight: 18, needs: quorum, do: onVolume((*world).write)},
	{name: "discard", weight: 6, needs: quorum, do: onVolume(func(w *world, v *modelVolume) {
		c := randomRange(w.rnd, v)
		c.how = byUnmap
		w.apply(v, c)
	})},
	{name: "write zeroes", weight: 3, needs: quorum, do: onVolume(func(w *world, v *modelVolume) {
		c := randomRange(w.rnd, v)
		c.how = byWriteSame
		w.apply(v, c)
	})},
	{name: "create volume", weight: 2, needs: quorum,
		routes: []string{"POST " + api.PathVolumes, "POST " + api.PathLUNs, "DELETE " + volumeRoute},
		do:     always(func(w *world) { w.create(w.randomVolume()) })},
	{name: "resize", weight: 3, needs: quorum, routes: []string{"POST " + volumeRoute + "/resize"}, do: onVolume((*world).resize)},
	{name: "rename", weight: 2, needs: quorum, routes: []string{"POST " + volumeRoute + "/rename"},
		do: onVolume(func(w *world, v *modelVolume) {
			v.name = w.newName("v")
			w.post(v.path("rename"), api.VolumeRename{To: v.name})
		})},
	{name: "label", weight: 1, needs: quorum, routes: []string{"POST " + volumeRoute + "/labels"},
		do: onVolume(func(w *world, v *modelVolume) {
			w.post(v.path("labels"), api.VolumeLabels{Set: api.Labels{"app": pick(w.rnd, []string{"shop", "mail"})}})
		})},
	{name: "limit", weight: 1, needs: quorum, routes: []string{"POST " + volumeRoute + "/limit"},
		do: onVolume(func(w *world, v *modelVolume) {
			w.post(v.path("limit"), api.VolumeLimits{IOPS: pick(w.rnd, []int64{0, 5000})})
		})},
	{name: "cache", weight: 1, routes: []string{"POST " + volumeRoute + "/cache"},
		do: onVolume(func(w *world, v *modelVolume) {
			w.post(v.path("cache"), api.VolumeCache{WriteThrough: !w.show(v).WriteThrough})
		})},
	{name: "reserve", weight: 1, format: 4, routes: []string{"POST " + volumeRoute + "/reserve"},
		do: onVolume(func(w *world, v *modelVolume) {
			w.post(v.path("reserve"), api.VolumeReserve{Reserved: !w.show(v).Reserved})
		})},
	{name: "delete LUN", weight: 1, needs: quorum, routes: []string{"DELETE " + api.PathLUNs + "/{iqn}/{n}"},
		do: onVolume(func(w *world, v *modelVolume) {
			iqn := w.targetOf(v)
			w.remove(api.PathLUNs + "/" + iqn + "/1")
			w.remove(api.PathTargets + "/" + iqn)
		})},
	{name: "delete volume", weight: 2, needs: quorum, routes: []string{"DELETE " + volumeRoute, "DELETE " + api.PathTargets + "/{iqn}"},
		do: always(func(w *world) { w.delete(w.someVolume()) })},
	{name: "undelete volume", weight: 2, routes: []string{"POST " + api.PathDeleted + "/{name}/undelete"},
		do: always(func(w *world) {
			v := w.someDeleted()
			w.undelete(v)
			w.checkVolume(v)
		})},
	{name: "erase deleted volume", weight: 1, routes: []string{"DELETE " + api.PathDeleted + "/{name}"},
		do: always(func(w *world) { w.erase(w.someDeleted()) })},
	{name: "export", weight: 2, routes: []string{"POST " + api.PathExports, "DELETE " + api.PathExports + "/{id}"},
		do: onVolume(func(w *world, v *modelVolume) {
			var got []byte
			testwait.Until(w.t, "volume "+v.name+" is exported", stepLimit, func() (err error) {
				got, err = w.export(w.nextNode(), v, "")
				return err
			})
			w.same("the export of volume "+v.name, got, v.data)
		})},
	{name: "import", weight: 1,
		routes: []string{"POST " + api.PathImports, "POST " + api.PathImports + "/{id}/data", "POST " + api.PathImports + "/{id}/finish"},
		do:     always(func(w *world) { w.finishImport(w.beginImport()) })},
	{name: "abandon import", weight: 1, routes: []string{"DELETE " + api.PathImports + "/{id}"},
		do: always(func(w *world) { w.remove(api.PathImports + "/" + w.beginImport().uuid) })},
	{name: "handover", weight: 3, routes: []string{"POST " + volumeRoute + "/handover"}, do: always(func(w *world) {
		v := w.volumeWith(2, 3)
		record := w.await(v, "is steady", steady)
		to := pick(w.rnd, slices.DeleteFunc(record.ISR, func(n string) bool { return n == record.Primary }))
		w.whileWriting(v, func() { w.post(v.path("handover"), api.VolumeHandover{To: to}) })
		w.checkVolume(v)
	})},
	{name: "add replica", weight: 2, routes: []string{"POST " + volumeRoute + "/replicas"}, do: always(func(w *world) {
		v := w.volumeWith(1, 2)
		w.whileWriting(v, func() { w.addReplica(v, w.nodeWithout(v).Name, "") })
		w.checkVolume(v)
	})},
	{name: "move replica", weight: 2, routes: []string{"POST " + volumeRoute + "/replicas"},
		do: always(func(w *world) { w.move(w.volumeWith(1, 2)) })},
	{name: "remove replica", weight: 2, routes: []string{"DELETE " + volumeRoute + "/replicas/{node}"}, do: always(func(w *world) {
		v := w.volumeWith(2, 3)
		w.removeReplica(v, pick(w.rnd, w.await(v, "is steady", steady).Replicas))
		w.checkVolume(v)
	})},
	{name: "verify", weight: 2, routes: []string{"POST " + volumeRoute + "/verify"}, do: always(func(w *world) {
		v := w.volumeWith(2, 3)
		if result := w.verify(v); result.Damaged > 0 {
			w.t.Fatalf("DATA LOSS: the replicas of volume %s differ: %s", v.name, cluster.JSON(result))
		}
	})},
	{name: "scrub", weight: 1, routes: []string{"POST " + volumeRoute + "/scrub"}, do: always(func(w *world) {
		v := w.volumeThat(func(r api.Volume) bool { return r.Integrity }, func(q *api.VolumeCreate) { q.Integrity = true })
		w.post(v.path("scrub"), api.VolumeScrub{})
		w.checkVolume(v)
	})},
}

// always returns an operation that always applies.
func always(f func(*world)) func(*world) bool {
	return func(w *world) bool {
		f(w)
		return true
	}
}

// onVolume returns an operation that applies f to a random volume and then reads the volume back.
func onVolume(f func(*world, *modelVolume)) func(*world) bool {
	return always(func(w *world) {
		v := w.someVolume()
		f(w, v)
		w.checkVolume(v)
	})
}

// randomVolume returns the parameters of a small volume that the running machines can hold.
func (w *world) randomVolume() api.VolumeCreate {
	name, blockSize := w.newName("v"), pick(w.rnd, []int{512, 4096})
	return api.VolumeCreate{Name: name, RequestID: name, BlockSize: blockSize, Size: int64(256<<10 + blockSize*w.rnd.IntN(40)),
		Replicas: min(pick(w.rnd, []int{1, 2, 2, 3}), len(w.running())), Integrity: w.rnd.IntN(3) == 0, Encrypted: w.rnd.IntN(3) == 0}
}

// makeRoom erases random volumes, other than keep, until there is room for one more.
func (w *world) makeRoom(keep *modelVolume) {
	w.t.Helper()
	for len(w.volumes) >= maxVolumes {
		spare := w.where(func(v *modelVolume) bool { return v != keep && !v.unreachable && !slices.Contains(w.inUse, v) })
		if len(spare) == 0 {
			return
		}
		w.erase(pick(w.rnd, spare))
	}
}

// use keeps other operations from deleting v until the current outermost operation has ended.
func (w *world) use(v *modelVolume) *modelVolume {
	w.inUse = append(w.inUse, v)
	return v
}

// add creates a volume that must start with the given data, and adds it to the model.
func (w *world) add(q api.VolumeCreate, data []byte) *modelVolume {
	w.t.Helper()
	var record api.Volume
	w.call("POST", api.PathVolumes, q, &record)
	v := &modelVolume{uuid: record.UUID, name: q.Name, blockSize: record.BlockSize, data: padded(data, int(q.Size))}
	w.volumes = append(w.volumes, v)
	w.logf("%s is %s on %v", v.name, v.uuid, record.Replicas)
	return v
}

// create creates a volume and writes to it.
func (w *world) create(q api.VolumeCreate) *modelVolume {
	w.t.Helper()
	w.makeRoom(nil)
	v := w.add(q, nil)
	w.write(v)
	w.checkVolume(v)
	return v
}

// volumeThat returns a random usable volume whose record meets a condition. If there is none, it
// creates a volume with random parameters, which adjust may change.
func (w *world) volumeThat(ok func(api.Volume) bool, adjust func(*api.VolumeCreate)) *modelVolume {
	w.t.Helper()
	records := list[api.Volume](w, api.PathVolumes)
	found := w.where(func(v *modelVolume) bool {
		return v.usable() && slices.ContainsFunc(records, func(r api.Volume) bool { return r.UUID == v.uuid && ok(r) })
	})
	if len(found) > 0 {
		v := pick(w.rnd, found)
		w.logf("on %s", v.name)
		return v
	}
	q := w.randomVolume()
	adjust(&q)
	return w.create(q)
}

func (w *world) someVolume() *modelVolume {
	w.t.Helper()
	return w.volumeThat(func(api.Volume) bool { return true }, func(*api.VolumeCreate) {})
}

// volumeWith returns a volume that has from least to most replicas.
func (w *world) volumeWith(least, most int) *modelVolume {
	w.t.Helper()
	return w.volumeThat(func(r api.Volume) bool { return len(r.Replicas) >= least && len(r.Replicas) <= most },
		func(q *api.VolumeCreate) { q.Replicas = least })
}

// largeVolume returns a volume whose snapshot exceeds tightQuota once the volume is overwritten.
func (w *world) largeVolume() *modelVolume {
	w.t.Helper()
	return w.volumeThat(func(r api.Volume) bool { return r.Size > tightQuota }, func(q *api.VolumeCreate) { q.Size += tightQuota })
}

func (w *world) someDeleted() *modelVolume {
	w.t.Helper()
	if deleted := w.where(func(v *modelVolume) bool { return v.deleted }); len(deleted) > 0 {
		return pick(w.rnd, deleted)
	}
	return w.delete(w.someVolume())
}

// detach ends everything that would make the cluster refuse the deletion of a volume.
func (w *world) detach(v *modelVolume) {
	w.t.Helper()
	w.unmap(v)
	for _, x := range w.snapshotsByVolume()[v.uuid] {
		if x.Held {
			w.remove(api.SnapshotPath(v.uuid, x.Name) + "/hold")
		}
	}
	for _, s := range v.snapshots {
		s.held = false
	}
}

// delete deletes v so that it can be undeleted. If v is in use, it deletes a new volume instead. It
// returns the deleted volume.
func (w *world) delete(v *modelVolume) *modelVolume {
	w.t.Helper()
	if slices.Contains(w.inUse, v) {
		v = w.create(w.randomVolume())
	}
	w.detach(v)
	w.checkListed() // a quota may evict the snapshots that were held
	w.remove(v.path())
	v.deleted = true
	return v
}

func (w *world) undelete(v *modelVolume) {
	w.t.Helper()
	w.post(api.PathDeleted+"/"+v.uuid+"/undelete", api.VolumeUndelete{RequestID: w.newName("r")})
	v.deleted = false
}

// erase erases a volume or a deleted volume.
func (w *world) erase(v *modelVolume) {
	w.t.Helper()
	w.logf("erasing %s", v.name)
	if v.deleted {
		w.remove(api.PathDeleted + "/" + v.uuid)
	} else {
		w.detach(v)
		w.remove(v.path() + "?now=1")
	}
	w.forget(v)
}

func (w *world) resize(v *modelVolume) {
	w.t.Helper()
	blocks := pick(w.rnd, []int{1, 5, 8, 40})
	if len(v.data) > maxSize {
		blocks = 1
	}
	v.data = padded(v.data, len(v.data)+blocks*v.blockSize)
	w.post(v.path("resize"), api.VolumeResize{Size: int64(len(v.data))})
	w.apply(v, change{offset: len(v.data) - v.blockSize, data: randomBytes(w.rnd, v.blockSize), how: byWrite})
}

// beginImport starts an import and sends all of its data. The volume is not in the model yet.
func (w *world) beginImport() *modelVolume {
	w.t.Helper()
	q := w.randomVolume()
	var record api.Volume
	w.call("POST", api.PathImports, api.ImportCreate{Volume: q, File: "image"}, &record)
	v := &modelVolume{uuid: record.UUID, name: q.Name, blockSize: q.BlockSize, data: make([]byte, q.Size)}
	c := randomWrite(w.rnd, v)
	copy(v.data[c.offset:], c.data)
	w.post(fmt.Sprintf("%s/%s/data?offset=%d", api.PathImports, v.uuid, c.offset), api.RawBody(c.data))
	return v
}

func (w *world) finishImport(v *modelVolume) {
	w.t.Helper()
	w.makeRoom(nil)
	w.post(api.PathImports+"/"+v.uuid+"/finish", nil)
	w.volumes = append(w.volumes, v)
	w.checkVolume(v)
}

// nodeWithout returns a running machine that has no replica of v.
func (w *world) nodeWithout(v *modelVolume) *cluster.Node {
	w.t.Helper()
	replicas := w.show(v).Replicas
	return pick(w.rnd, slices.DeleteFunc(w.running(), func(n *cluster.Node) bool { return slices.Contains(replicas, n.Name) }))
}

// addReplica adds a replica, which may replace another one, and waits for the result.
func (w *world) addReplica(v *modelVolume, node, replaces string) {
	w.t.Helper()
	w.logf("%s gets a replica on %s, which replaces %q", v.name, node, replaces)
	testwait.Until(w.t, "a replica is added", stepLimit, func() error {
		if slices.Contains(w.show(v).Replicas, node) {
			return nil
		}
		return w.try("POST", v.path("replicas"), api.ReplicaAdd{Node: node, Replaces: replaces}, nil)
	})
	w.await(v, "has the new replica", func(r api.Volume) bool {
		return slices.Contains(r.ISR, node) && !slices.Contains(r.Replicas, replaces)
	})
}

func (w *world) removeReplica(v *modelVolume, node string) {
	w.t.Helper()
	w.logf("%s loses its replica on %s", v.name, node)
	testwait.Until(w.t, "a replica is removed", stepLimit, func() error {
		record := w.show(v)
		if !slices.Contains(record.Replicas, node) {
			return nil
		}
		if record.Primary == node {
			if err := w.try("POST", v.path("handover"), api.VolumeHandover{}, nil); err != nil {
				return err
			}
		}
		return w.try("DELETE", v.path("replicas", node), nil, nil)
	})
}

// move moves a random replica of a volume that has fewer than three.
func (w *world) move(v *modelVolume) {
	w.t.Helper()
	from := pick(w.rnd, w.await(v, "is steady", steady).Replicas)
	w.addReplica(v, w.nodeWithout(v).Name, from)
	w.checkVolume(v)
}

// verify compares the replicas of a volume and returns the result.
func (w *world) verify(v *modelVolume) api.Scrub {
	w.t.Helper()
	return w.verifyFrom(v, "")
}

// verifyFrom is like verify, but its first attempt declares the replica on node correct.
func (w *world) verifyFrom(v *modelVolume, node string) (result api.Scrub) {
	w.t.Helper()
	testwait.Until(w.t, "a verification completes", stepLimit, func() error {
		before := w.await(v, "is steady", func(r api.Volume) bool {
			return steady(r) && (r.Compared == nil || r.Compared.State != "running")
		})
		q := api.VolumeScrub{From: node}
		node = ""
		if err := w.try("POST", v.path("verify"), q, nil); err != nil {
			return err
		}
		after := w.await(v, "has been verified", func(r api.Volume) bool {
			return r.Epoch != before.Epoch || r.Compared != nil && r.Compared.State != "running" &&
				(before.Compared == nil || !r.Compared.Began.Equal(before.Compared.Began))
		})
		if after.Epoch != before.Epoch || after.Compared.State != "done" {
			return fmt.Errorf("it was interrupted: %s", cluster.JSON(after))
		}
		result = *after.Compared
		return nil
	})
	return result
}
