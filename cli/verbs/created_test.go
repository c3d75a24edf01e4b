package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestCreatingCommandsPrintAFewLinesAndTheNextStep(t *testing.T) {
	t.Parallel()
	nodes := []string{"n1", "n2", "n3"}
	target := api.Target{IQN: "iqn.2026-11.example:disks", Addresses: []string{"192.0.2.60/24"}}
	admitting := target
	admitting.ACL.Initiators = []string{"iqn.1993-08.org.debian:01:abc"}
	database := func(kind string, params map[string]string) api.Service {
		return api.Service{Name: "db", State: api.ServiceStarted, Node: "n2", Resources: []api.ServiceResource{
			{Type: "ip", Params: map[string]string{"address": "192.0.2.50/24"}}, {Type: kind, Params: params}}}
	}
	const addDatabase = "service add db --volume db --fs /srv/db --ip 192.0.2.50/24"
	var all strings.Builder
	for _, c := range []struct {
		line, path string
		response   any
	}{
		{"volume create db --size 20G", api.PathVolumes, api.Volume{Name: "db", Size: 20 << 30, Replicas: nodes}},
		{"volume create db --size 20G --if-not-exists", api.PathVolumes, api.Volume{Name: "db", Size: 20 << 30,
			Replicas: nodes[:1], LUNs: []string{"disks/1"}, Cause: "not redundant: the volume has only one replica"}},
		{"target create disks --address 192.0.2.60/24", api.PathTargets, target},
		{"target create disks", api.PathTargets, api.Target{IQN: target.IQN}},
		{"acl add disks iqn.1993-08.org.debian:01:abc", api.PathACLs, admitting},
		{"fs create shared --size 100G --mount /srv/shared", api.PathManagedFilesystems, api.ManagedFilesystem{Name: "shared",
			State: api.FilesystemReady, Size: 100 << 30, Mount: "/srv/shared",
			Hosts: []api.FilesystemHost{{Node: "n1", State: api.MountMounted}, {Node: "n2", State: api.MountMounted}}}},
		{addDatabase + " --mariadb", api.PathServices, database("mariadb", nil)},
		{addDatabase + " --mysql", api.PathServices, database("mysql", map[string]string{"socket": "/run/a b.sock"})},
		{addDatabase + " --no-start", api.PathServices, api.Service{Name: "db", State: api.ServiceDisabled,
			Next: "clusteradm service start db", Warnings: []string{"an option is unsafe"}}},
	} {
		answers := map[string]any{"POST " + c.path: c.response}
		if c.path == api.PathServices {
			answers["GET "+servicePath("db")] = c.response
		}
		got := newFake(t, answers).run(t, "", strings.Fields(c.line)...)
		text := got.out + got.err
		if got.code != 0 || strings.Count(text, "\n") > 4 || !strings.Contains(text, "\nnext: ") {
			t.Errorf("%s: %+v", c.line, got)
		}
		all.WriteString("$ clusteradm " + c.line + "\n" + text)
	}
	golden(t, "created.table", all.String())
}
