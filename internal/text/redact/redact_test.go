package redact

import "testing"

func TestText(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"nbd://user:p@ss@host:10809/disk":            "nbd://user:***@host:10809/disk",
		"iscsi://u%pw@a/iqn.x/1,iscsi://v%x@b/iqn/1": "iscsi://u%***@a/iqn.x/1,iscsi://v%***@b/iqn/1",
		"iscsi://h/iqn.x/1?target_password=pw&a=b":   "iscsi://h/iqn.x/1?target_password=***&a=b",
		"user=a,Password=pw,ro":                      "user=a,Password=***,ro",
		"--verbose --passwd=pw --port=1":             "--verbose --passwd=*** --port=1",
		"-e PGPASSWORD=pw -e VAULT_TOKEN=t -e A=1":   "-e PGPASSWORD=*** -e VAULT_TOKEN=*** -e A=1",
		"pass=pw,sslPassphrase=pw,api-key=k":         "pass=***,sslPassphrase=***,api-key=***",
		"nbd://host:10809/a@b":                       "nbd://host:10809/a@b",
		"iscsi://user@host/iqn.x/1":                  "iscsi://user@host/iqn.x/1",
		"bypass=1,password_file=/etc/x,password=":    "bypass=1,password_file=/etc/x,password=",
	} {
		if got := Text(text); got != want || (len(Passwords(text)) > 0) != (text != want) {
			t.Errorf("%s: got %s and the passwords %q, want %s", text, got, Passwords(text), want)
		}
	}
}
