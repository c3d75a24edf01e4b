package services

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// checkAndAdd returns the results of the check and of the addition of service db with one resource.
func checkAndAdd(t *testing.T, s *services, resource string) []string {
	t.Helper()
	body := `{"name":"db","resources":[` + resource + `]}`
	return []string{fmt.Sprint(s.check(t.Context(), api.Principal{}, parseAdd(t, body))),
		fmt.Sprint(s.add(t.Context(), api.Principal{}, parseAdd(t, body)))}
}

func parseAdd(t *testing.T, body string) (q api.ServiceAdd) {
	t.Helper()
	if err := json.Unmarshal([]byte(body), &q); err != nil {
		t.Fatal(err)
	}
	return q
}

func TestMountPointOfAManagedFilesystemIsRefused(t *testing.T) {
	t.Parallel()
	old := &service.Service{Version: 1, Spec: service.Spec{Name: "web", Resources: []service.Resource{
		{Type: "fs", Name: "fs", Params: map[string]string{"device": "/dev/web", "directory": "/srv/shared/web"}}}}}
	s := newLoneLeader(t, old)
	s.Cluster().Read(func(v machines.View) {
		v.Settings.Overwrite("filesystems", `{"shared":{"mount":"/srv/shared","hosts":{"n2":1}}}`)
	})
	for _, got := range checkAndAdd(t, s, `{"type":"fs","name":"fs","params":{"volume":"db","directory":"/srv/shared/db"}}`) {
		if !strings.Contains(got, "overlaps with /srv/shared, where n2 mounts filesystem shared") {
			t.Errorf("a new service: %s", got)
		}
	}

	edit := func(q *api.ServiceEdit) string {
		_, err := s.define(t.Context(), service.Define{Request: "edit", Spec: old.Spec, Version: 1}, q, old)
		return fmt.Sprint(err)
	}
	move := &api.ServiceEdit{Params: []api.ServiceParam{{Resource: "fs", Key: "directory", Value: new("/srv/shared")}}}
	if got := edit(move); !strings.Contains(got, "overlaps") {
		t.Errorf("an edit of the mount point: %s", got)
	}
	if err := s.checkNodeConflicts(&old.Spec, &old.Spec); err != nil {
		t.Errorf("an edit that keeps an existing overlap: %v", err)
	}
}

func TestAddressOfANodeIsRefused(t *testing.T) {
	t.Parallel()
	s := newLoneLeader(t, &service.Service{Spec: service.Spec{Name: "web"}})
	for address, want := range map[string]string{"192.0.2.2/24": "192.0.2.2", "2001:db8:0::2/64": "2001:db8::2"} {
		for _, got := range checkAndAdd(t, s, `{"type":"ip","name":"ip","params":{"address":"`+address+`"}}`) {
			if !strings.Contains(got, want+" is the address of node n2") {
				t.Errorf("%s: %s", address, got)
			}
		}
	}
}
