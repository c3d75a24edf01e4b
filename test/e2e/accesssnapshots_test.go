package e2e

import "github.com/blockhouse-san/blockhouse/api"

// snapshotScenarios returns the scenarios of the routes for snapshots.
func (w *accessWorld) snapshotScenarios() map[string]scenario {
	const one, volume = api.PathSnapshots + "/{volume}/{name}", api.PathVolumes + "/{name}"
	create := func(e *tenantObjects, name string) api.SnapshotCreate {
		return api.SnapshotCreate{Volumes: []string{e.volume}, Name: name, IfNotExists: true}
	}
	take := func(e *tenantObjects, name string) string {
		must[api.SnapshotGroup](w, api.PathSnapshots, create(e, name))
		return api.SnapshotPath(e.volume, name)
	}
	return map[string]scenario{
		"GET " + api.PathSnapshots: func(e *tenantObjects, _ bool) call {
			take(e, "kept")
			return call{path: api.PathSnapshots, sees: `"` + e.volume + `"`}
		},
		"POST " + api.PathSnapshots: func(e *tenantObjects, _ bool) call {
			return call{path: api.PathSnapshots, body: create(e, w.newName(e))}
		},
		"GET " + one:               func(e *tenantObjects, _ bool) call { return call{path: take(e, "kept")} },
		"DELETE " + one:            func(e *tenantObjects, _ bool) call { return call{path: take(e, "spare")} },
		"GET " + one + "/rollback": func(e *tenantObjects, _ bool) call { return call{path: take(e, "kept") + "/rollback"} },
		// The clients repeat one request of root, so that each volume is rolled back only once.
		"POST " + one + "/rollback": func(e *tenantObjects, _ bool) call {
			path := api.SnapshotPath(e.volume, "kept") + "/rollback"
			must[api.VolumeRollback](w, path, api.SnapshotRollback{RequestID: "once", Force: true})
			return call{path: path, body: api.SnapshotRollback{RequestID: "once"}}
		},
		"DELETE " + volume + "/rollback": func(e *tenantObjects, _ bool) call {
			return call{path: api.PathVolumes + "/" + e.volume + "/rollback", idleHint: "clusteradm task list"}
		},
		"GET " + volume + "/snapshot-quota": func(e *tenantObjects, _ bool) call {
			return call{path: api.PathVolumes + "/" + e.volume + "/snapshot-quota"}
		},
	}
}
