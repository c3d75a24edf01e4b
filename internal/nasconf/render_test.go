package nasconf

import (
	"strings"
	"testing"
)

func TestReadOnlyUserIsNoWriterThroughAGroup(t *testing.T) {
	c := sample("", "") // alice has ro, and her group has rw
	c.Users["bob"] = User{Name: "bob", UID: 1002, Groups: []string{"staff"}}
	c.Users["carol"] = User{Name: "carol", UID: 1003}
	if got := c.SambaConf("NAS"); !strings.Contains(got, "\nwrite list = S-1-22-1-1002\n") {
		t.Errorf("bob is not the only writer:\n%s", got)
	}
	c.Users["alice"] = User{Name: "alice", UID: 1001}
	if got := c.SambaConf("NAS"); !strings.Contains(got, "\nvalid users = S-1-22-1-1001 S-1-22-1-1002 nobody\nwrite list = S-1-22-1-1002\n") {
		t.Errorf("the lists are wrong:\n%s", got)
	}
	if valid, _ := new(Catalog).smbUsers(Share{Allow: []Grant{{"@empty", ReadWrite}}}); len(valid) == 0 {
		t.Error("a share that allows only an empty group has no list, so Samba admits every user")
	}
}

func TestUnknownUsersAreGuestsOnlyWithAGuestShare(t *testing.T) {
	for guest, want := range map[string]string{"": "Never", ReadOnly: "Bad User"} {
		if got := sample("guest", guest).SambaConf("NAS"); !strings.Contains(got, "\nmap to guest = "+want+"\n") {
			t.Errorf("guest access %q: want the mapping %q:\n%s", guest, want, got)
		}
	}
}

func TestExportToAllNetworks(t *testing.T) {
	if got := sample("network", "0.0.0.0/0").Exports("", nil); !strings.HasPrefix(got, "/office *(rw,") {
		t.Errorf("exports:\n%s", got)
	}
}

func TestNobodyCanWriteAmongTheSnapshots(t *testing.T) {
	c := sample("user", "alice")
	for want, s := range map[string]Share{",o::r-x,": {}, ",g:3000:r-x,": c.Shares["office"]} {
		if acl := c.SnapshotsACL(s); strings.Contains(acl, "w") || !strings.Contains(acl, want) {
			t.Errorf("the ACL is %s; want %s and no right to write", acl, want)
		}
	}
}

func TestExportOptions(t *testing.T) {
	c := sample("", "")
	c.Shares["office"] = Share{Name: "office", NFS: []Export{{Network: "192.0.2.0/24", Access: "rw", Insecure: true, AllSquash: "alice"}}}
	const options = ",insecure,all_squash,anonuid=1001,anongid=100,"
	if got := c.Exports("", nil); c.Validate() != nil || strings.Count(got, options) != strings.Count(got, "\n") {
		t.Errorf("%v:\n%s", c.Validate(), got)
	}
	c.Shares["private"] = Share{Name: "private", SMB: true, Allow: []Grant{{"alice", ReadWrite}}}
	if c.Validate() == nil {
		t.Error("a service with grants accepts unprivileged ports")
	}
}
