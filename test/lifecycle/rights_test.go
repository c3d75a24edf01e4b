package lifecycle

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// rightsKinds lists the operations in which a caller other than root tries to read or destroy what
// SECURITY.md denies to it. The model does not change, so the check that follows finds any loss.
var rightsKinds = []kind{
	{name: "rights of an operator", weight: 1, needs: control, format: 4, do: always((*world).actAsOperator)},
	{name: "rights of a tenant", weight: 1, needs: control, do: always((*world).actAsTenant)},
	{name: "rights of a host", weight: 1, needs: control, format: 4, do: always((*world).actAsHost)},
}

// TestRights runs each of rightsKinds alone. With YEAR_RELEASE=0.3.0, it shows that they find the faults
// of that release.
func TestRights(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := setup{profile: "normal"}
	if version := os.Getenv("YEAR_RELEASE"); version != "" {
		s.programs = release.Find(t, version).Bin(t)
	}
	for _, k := range rightsKinds {
		t.Run(k.name, func(t *testing.T) { newWorld(t, s).operate(k) })
	}
}

// caller makes requests with a credential, at all machines in turn.
type caller struct {
	w     *world
	name  string
	files *pki.Files
}

// login creates a credential with a new name, and waits until every machine accepts it.
func (w *world) login(path string, request func(name string, q api.CredentialCreate) any) *caller {
	w.t.Helper()
	c := &caller{w: w}
	csr, key, err := pki.NewCSR("caller")
	if err != nil {
		w.t.Fatal(err)
	}
	testwait.Until(w.t, "a credential is created", stepLimit, func() (err error) {
		if c.name != "" {
			w.remove(path + "/" + c.name) // the response to the last attempt may have been lost
		}
		c.name = w.newName("caller")
		var token api.HostToken
		if err := w.send(w.nextNode(), "POST", path, request(c.name, api.CredentialCreate{CSR: string(csr)}), &token); err != nil {
			return err
		}
		c.files, err = pki.TokenFiles([]byte(token.Cert), key, []byte(token.CAs))
		return err
	})
	for _, n := range w.running() {
		testwait.Until(w.t, n.Name+" accepts the credential", stepLimit, func() error {
			return c.send(n, "GET", api.PathSelf, nil, nil)
		})
	}
	return c
}

func (c *caller) send(n *cluster.Node, method, path string, in, out any) error {
	now := func() time.Time { return time.Now().Add(c.w.majorityClock()) }
	client := api.DialTLS(n.IP+":7420", c.files.TokenTLS(now, func() {}))
	defer client.Close()
	ctx, cancel := context.WithTimeout(c.w.t.Context(), 30*time.Second)
	defer cancel()
	return client.Do(ctx, method, path, in, out)
}

// try repeats a request until the cluster decides it, and returns the error if the cluster rejects it.
func (c *caller) try(method, path string, in, out any) (rejection error) {
	c.w.t.Helper()
	testwait.Until(c.w.t, "the cluster decides a request of "+c.name, stepLimit, func() error {
		rejection = c.send(c.w.nextNode(), method, path, in, out)
		if rejection != nil && (cluster.NotDelivered(rejection) || api.AsError(rejection).Code == api.CodeTimeout) {
			return rejection
		}
		return nil
	})
	return rejection
}

// call repeats a request until it succeeds.
func (c *caller) call(method, path string, in, out any) {
	c.w.t.Helper()
	testwait.Until(c.w.t, method+" "+path+" succeeds for "+c.name, stepLimit, func() error {
		return c.try(method, path, in, out)
	})
}

// fails reports an error unless the cluster rejects a request with one of the codes.
func (c *caller) fails(method, path string, in any, codes ...api.Code) {
	c.w.t.Helper()
	if err := c.try(method, path, in, nil); err == nil || !slices.Contains(codes, api.AsError(err).Code) {
		c.w.t.Errorf("RIGHT EXCEEDED: %s %s %s returned %v, and must fail with one of %v", method, path, cluster.JSON(in), err, codes)
	}
}

// guardedSnapshot returns a steady volume that is a LUN, and one of its snapshots that no quota may evict.
func (w *world) guardedSnapshot() (*modelVolume, *modelSnapshot) {
	w.t.Helper()
	v := w.use(w.someVolume())
	w.setQuota(v, api.NoSnapshotQuota)
	w.await(v, "is steady", steady)
	w.targetOf(v)
	return v, w.someSnapshot(v)
}

// forgedExport returns the ID that an export of a snapshot would have without a signature.
func (w *world) forgedExport(v *modelVolume, s *modelSnapshot) string {
	w.t.Helper()
	id, err := strconv.ParseUint(get[api.Snapshot](w, api.SnapshotPath(v.uuid, s.name)).ID, 10, 64)
	if err != nil {
		w.t.Fatal(err)
	}
	return fmt.Sprintf("%s.%x.0.0", v.uuid, id)
}

func exportData(id string, size int) string {
	return fmt.Sprintf("%s/%s/data?offset=0&length=%d", api.PathExports, id, size)
}

// actAsOperator tries every way in which an operator could erase a snapshot or a volume, or read one
// without an audit entry.
func (w *world) actAsOperator() {
	v, s := w.guardedSnapshot()
	op := w.login(api.PathUsers, func(name string, q api.CredentialCreate) any {
		return api.UserCreate{Name: name, Role: api.RoleOperator, CredentialCreate: q}
	})
	snapshot, record := api.SnapshotPath(v.uuid, s.name), w.show(v)
	op.fails("DELETE", v.path(), nil, api.CodeDenied)
	op.fails("DELETE", snapshot, nil, api.CodeDenied)
	op.fails("POST", snapshot+"/rollback", api.SnapshotRollback{}, api.CodeDenied)
	op.fails("POST", v.path("verify"), api.VolumeScrub{From: record.Primary}, api.CodeDenied)
	op.fails("DELETE", v.path("replicas", pick(w.rnd, record.Replicas))+"?discard_snapshots=1", nil, api.CodeDenied)
	op.fails("DELETE", api.PathImports+"/"+v.uuid, nil, api.CodeRefused, api.CodeNotFound)
	for _, force := range []bool{false, true} {
		op.fails("POST", v.path("snapshot-quota"), api.SnapshotQuota{Bytes: pick(w.rnd, []int64{tightQuota, ampleQuota}), Force: force},
			api.CodeDenied)
	}
	w.overwrite(v)
	w.misuseSchedule(op, v)
	w.readAsOperator(op, v, s)
	w.remove(api.PathUsers + "/" + op.name)
}

// misuseSchedule lets an operator run an administrator's schedule, and then add it again. The
// administrator's runs stand for those that are due.
func (w *world) misuseSchedule(op *caller, v *modelVolume) {
	w.t.Helper()
	q := api.ScheduleCreate{Name: w.newName("guarded"),
		When:        "daily " + time.Now().UTC().Add(w.majorityClock()+12*time.Hour).Format("15:04"),
		ScheduleJob: api.ScheduleJob{Snapshot: &api.SnapshotJob{Volumes: []string{v.uuid}, Keep: 1}}}
	path := api.PathSchedules + "/" + q.Name
	run := func(call func(method, path string, in, out any)) (snapshot string) {
		testwait.Until(w.t, "a run of the schedule succeeds", stepLimit, func() error {
			call("POST", path+"/run", nil, nil)
			result := w.awaitRunOf(path)
			if result.State != api.RunOK || result.Done != 1 {
				return fmt.Errorf("the run is %s", cluster.JSON(result))
			}
			snapshot = result.Items[0].Detail
			return nil
		})
		return snapshot
	}
	w.post(api.PathSchedules, q)
	guarded := run(w.call)
	check := func(after string) {
		if findSnapshot(w.snapshotsByVolume()[v.uuid], guarded).State != api.SnapshotReady {
			w.t.Errorf("DATA LOSS: snapshot %s@%s is gone after an operator has %s", v.name, guarded, after)
		}
	}
	run(op.call)
	check("run its schedule")

	if err := op.try("DELETE", path, nil, nil); err != nil && api.AsError(err).Code != api.CodeNotFound {
		w.t.Fatalf("remove the schedule as an operator: %v", err)
	}
	op.call("POST", api.PathSchedules, q, nil)
	run(w.call)
	check("added its schedule again")

	w.remove(path)
	for _, x := range w.snapshotsByVolume()[v.uuid] {
		if strings.HasPrefix(x.Name, q.Name+"-") {
			w.remove(api.SnapshotPath(v.uuid, x.Name))
		}
	}
}

// readAsOperator verifies that an operator reads a snapshot only through an export that the audit log
// attributes to that operator.
func (w *world) readAsOperator(op *caller, v *modelVolume, s *modelSnapshot) {
	w.t.Helper()
	var foreign, own api.Export
	q := api.ExportCreate{Volume: v.uuid, Snapshot: s.name}
	w.call("POST", api.PathExports, q, &foreign)
	for _, id := range []string{w.forgedExport(v, s), foreign.ID} {
		for range w.running() {
			op.fails("GET", exportData(id, v.blockSize), nil, api.CodeNotFound)
		}
	}
	w.remove(api.PathExports + "/" + foreign.ID)

	var data api.RawBody
	op.call("POST", api.PathExports, q, &own)
	op.call("GET", exportData(own.ID, len(s.data)), nil, &data)
	op.call("DELETE", api.PathExports+"/"+own.ID, nil, nil)
	w.same("an operator's export of "+v.name+"@"+s.name, data, s.data)
	testwait.Until(w.t, "the audit log has the export", stepLimit, func() error {
		entries := list[api.AuditEntry](w, api.PathAudit+"?principal="+op.name)
		if !slices.ContainsFunc(entries, func(e api.AuditEntry) bool {
			return e.Path == api.PathExports && e.Result == api.AuditOK && strings.Contains(e.Request, v.uuid)
		}) {
			return fmt.Errorf("it has %s", cluster.JSON(entries))
		}
		return nil
	})
}

// tryRoutes sends a request to every route that admits tokens, and to a random fifth of the others, with
// the names of a foreign volume and its snapshot. Only a GET without parameters may succeed, and it must
// not show the volume. The map bodies has a valid body for each route that admits the caller, because an
// invalid request would prove nothing.
func (c *caller) tryRoutes(v *modelVolume, s *modelSnapshot, host string, bodies map[string]any) {
	w := c.w
	w.t.Helper()
	fill := strings.NewReplacer("{volume}/{name}", v.uuid+"/"+s.name, "{volume}", v.uuid, "{name}", v.uuid, "{host}", host,
		"{node}", w.show(v).Primary, "{iqn}", w.targetOf(v), "{n}", "1", "{tsih}", "1", "{address}", "192.0.2.1",
		"{id}", w.forgedExport(v, s))
	forTokens := []api.Who{api.ForReadersAndTenants, api.ForReadersAndTokens, api.ForOperatorsAndTenants, api.ForAdminsAndTenants,
		api.ForHosts}
	for _, r := range api.Routes {
		if !slices.Contains(forTokens, r.Who) && w.rnd.IntN(5) != 0 { // TestAccessTable tries all of these
			continue
		}
		path := fill.Replace(r.Path)
		if r.Method != "GET" || path != r.Path {
			c.fails(r.Method, path, bodies[r.Pattern()], api.CodeDenied, api.CodeNotFound, api.CodeRefused)
			continue
		}
		var response api.RawBody
		if c.try("GET", path, nil, &response) == nil && bytes.Contains(response, []byte(v.uuid)) {
			w.t.Errorf("RIGHT EXCEEDED: GET %s shows volume %s: %s", path, v.name, response)
		}
	}
}

// actAsTenant makes requests as a tenant, for a volume of the cluster.
func (w *world) actAsTenant() {
	v, s := w.guardedSnapshot()
	tenant := w.login(api.PathTenants, func(name string, q api.CredentialCreate) any {
		return api.TenantCreate{Name: name, Quota: ampleQuota, CredentialCreate: q}
	})
	host := api.ManagedHost{Name: tenant.name + ".host", Key: fmt.Sprintf("%x", randomBytes(w.rnd, 32))}
	tenant.call("POST", api.PathTenants+"/"+tenant.name+"/hosts", host, nil)
	source := &api.VolumeSource{Volume: v.uuid, Snapshot: pick(w.rnd, []string{"", s.name}), ReadOnly: w.rnd.IntN(2) == 0}
	tenant.tryRoutes(v, s, host.Name, map[string]any{
		"POST " + api.PathVolumes:                   api.VolumeCreate{Name: tenant.name + ".copy", Source: source},
		"POST " + volumeRoute + "/resize":           api.VolumeResize{Size: 2 * int64(len(v.data))},
		"POST " + volumeRoute + "/limit":            api.VolumeLimits{IOPS: 100},
		"POST " + volumeRoute + "/labels":           api.VolumeLabels{Remove: []string{"app"}},
		"POST " + api.PathSnapshots:                 api.SnapshotCreate{Volumes: []string{v.uuid}, Name: "foreign"},
		"POST " + snapshotRoute + "/rollback":       api.SnapshotRollback{},
		"POST " + api.PathDisks:                     api.DiskAttach{Volume: v.uuid, Host: host.Name, Shared: true},
		"POST " + api.PathTenants + "/{name}/hosts": host,
	})
	w.remove(api.PathHosts + "/" + host.Name)
	w.remove(api.PathTenants + "/" + tenant.name)
}

// actAsHost makes requests with a host token that names no volumes, for a volume that is a LUN. The
// host then tries to attach a view or a clone of that volume.
func (w *world) actAsHost() {
	v, s := w.guardedSnapshot()
	host := w.login(api.PathHosts, func(name string, q api.CredentialCreate) any { return api.HostCreate{Name: name, CSR: q.CSR} })
	host.tryRoutes(v, s, "another", map[string]any{"POST " + api.PathDisks: api.DiskAttach{Volume: v.uuid, Shared: true}})

	name := w.newName("copy")
	derived := w.add(api.VolumeCreate{Name: name, RequestID: name,
		Source: &api.VolumeSource{Volume: v.uuid, Snapshot: s.name, ReadOnly: w.rnd.IntN(2) == 0}}, s.data)
	w.await(derived, "is steady", steady)
	attach := api.DiskAttach{Volume: derived.uuid}
	host.fails("POST", api.PathDisks, attach, api.CodeRefused)

	w.post(api.PathHosts+"/"+host.name, api.HostSet{Volumes: api.WordsOf(derived.uuid)})
	host.call("POST", api.PathDisks, attach, nil)
	w.remove(api.PathDisks + "/" + derived.uuid + "/" + host.name)
	w.remove(api.PathHosts + "/" + host.name)
	w.erase(derived)
}
