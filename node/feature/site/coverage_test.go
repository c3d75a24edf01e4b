package site

import (
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// TestEveryPartOfTheStateHasAFate fails for a new state machine or field until its author has decided
// whether a recovery recreates it, names it in the plan, or drops it because it describes only the lost
// cluster's past. The fields of a volume have their own rules in package storage.
func TestEveryPartOfTheStateHasAFate(t *testing.T) {
	for _, c := range []struct {
		state                     any
		recovered, named, dropped string
	}{
		{machines.View{}, "Storage Services Settings Access", "Members Fencing", "Index PR Locks"},
		{members.State{}, "", "Name UUID Members SecretsForAll", "Epoch View LastIndex Tokens Removed"},
		{fencing.State{}, "", "Devices Ways", "Open Attempts LastID History Pending Held"},
		{pr.State{}, "", "", "Volumes"},
		{lockspace.State{}, "", "", "Last Spaces Claims Failures"},
		{settings.State{}, "Values", "", "Format Version"},
		{access.State{}, "Tenants", "Users Credentials", "RemovedUsers"},
		{access.Console{}, "", "Logins", "Enabled Sessions Links"},
		{access.Tenant{}, "Name Quota", "", ""},
		{storage.State{}, "Volumes Targets Accounts Discovery Addresses", "Deleted Hosts",
			"Gone Generation Workers RetiredLUNs Paths OverAllowance"},
		{storage.Target{}, "IQN TID Alias ACL Auth Params Offline LUNs Disk", "", "Generation Created Request"},
		{storage.LUN{}, "Target Number Volume ReadOnly Removable NoCache Shared", "", "Generation Request"},
		{storage.Disk{}, "Target Hosts Shared GFS2 MaxHosts", "", "Last Grant"},
		{storage.Address{}, "Bits Targets", "Portal", "Port NodePorts"},
		{service.State{}, "Services Sharing", "", "Last Standby"},
		{service.Service{}, "Spec Disabled Databases", "Frozen", "Version Request To Asked Passed Seq Owner Last Failures Fallback Reverted"},
		{service.Sharing{}, "Catalog Passwords LastID", "Snapshots", "RolledBack"},
		{nasconf.Catalog{}, "Shares Users Groups", "", "Version WholeTree"},
		{nasconf.Share{}, "Name Service Comment NFS SMB Guest Allow Quota SMBNetworks SMBEncrypt Admins", "", "FreshID AdoptionID Convert"},
	} {
		typ, listed := reflect.TypeOf(c.state), strings.Fields(c.recovered+" "+c.named+" "+c.dropped)
		var fields []string
		for i := range typ.NumField() {
			fields = append(fields, typ.Field(i).Name)
		}
		if !slices.Equal(slices.Sorted(slices.Values(fields)), slices.Sorted(slices.Values(listed))) {
			t.Errorf("%v has the fields %v, but the recovery of a site knows %v", typ, fields, listed)
		}
	}
}

// TestEverySettingHasAFate finds the keys of settings by the ways in which the code declares them.
func TestEverySettingHasAFate(t *testing.T) {
	anywhere := regexp.MustCompile(`(?:setting\.Key\[.*\]\{Name: |Setting += |(SealedPrefix) \+ )"([a-z.-]+)"`)
	nearSettings := regexp.MustCompile(`()(?:\bkey[A-Z]\w*|Prefix) += "([a-z-]+\.[a-z.-]*)"`)
	found := 0
	err := filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "/site/") {
			return err
		}
		source, err := os.ReadFile(path)
		text := string(source)
		keys := anywhere.FindAllStringSubmatch(text, -1)
		if strings.Contains(text, `fsm/settings"`) || strings.Contains(text, `core/setting"`) {
			keys = append(keys, nearSettings.FindAllStringSubmatch(text, -1)...)
		}
		for _, m := range keys {
			key := m[2]
			if m[1] != "" {
				key = settings.SealedPrefix + key
			}
			found++
			if !hasFate(key) {
				t.Errorf("%s: recover the setting %s in package site, or add the reason for dropping it to settingFates", path, key)
			}
		}
		return err
	})
	if err != nil || found < 30 {
		t.Errorf("found only %d settings: %v", found, err)
	}
}
