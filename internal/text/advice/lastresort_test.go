package advice

import "testing"

func TestLastResorts(t *testing.T) {
	for text, want := range map[string]bool{
		Run("node replace %s", "n3"):                               true,
		Run("node remove %s", "n3"):                                true,
		Run("fence_manual %s", "n3"):                               true,
		Run("volume force-promote %s --node %s", "db", "n2"):       true,
		Run("volume verify %s --from NODE", "db"):                  true,
		Run("backup restore %s %s %s --in-place", "a", "b", "db"):  true,
		Run("cluster rotate-keys --without %s", Each{"n2", "n3"}):  true,
		Run("disk detach %s --host %s", "db", "web1"):              true,
		Run("acl remove %s %s", "t", "iqn.a"):                      true,
		Run("target delete %s", "t"):                               true,
		Run("target address %s none", "t"):                         true,
		Run("snapshot release %s %s", "db", "s"):                   true,
		Run("snapshot rollback %s %s", "db", "s"):                  true,
		Run("snapshot rollback %s --abort", "db"):                  true,
		Run("snapshot rollback %s --resume", "db"):                 false,
		Run("service edit %s --no-probe", "db"):                    true,
		Run("service edit %s --set nas:accept_restore=1", "nas"):   true,
		Run("service edit %s --set ip:address=::1", "nas"):         false,
		"clusteradm init --restore FILE":                           true,
		"clusteradm init NAME":                                     false,
		"clusteradm portal takeover --help":                        false,
		"clusteradm leave --force":                                 true,
		"clusteradm cluster force-quorum, on n1":                   true,
		"clusteradm cluster rotate-keys":                           false,
		"clusteradm leave":                                         false,
		Run("volume verify %s", "db"):                              false,
		Run("volume replica replace %s %s", "db", "n3"):            false,
		Run("backup restore %s %s NEW --skip-damaged", "nas", "b"): false,
		Run("volume status %s", "--force"):                         false,
		Run("disk detach %s", "db"):                                false,
		"":                                                         false,
	} {
		if got := IsLastResort(text); got != want {
			t.Errorf("%q: got %v, want %v", text, got, want)
		}
		if a, ok := Parse(text); ok && a.LastResort != want {
			t.Errorf("%q: the action is %+v, want LastResort %v", text, a, want)
		}
	}
}
