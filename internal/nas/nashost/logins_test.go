package nashost

import (
	"os"
	"slices"
	"testing"
)

// test/interop/samba checks the records of a real smbd.
func TestEachFailedLoginIsReturnedOnce(t *testing.T) {
	const start = `{"timestamp": "now", "type": "Authentication", "Authentication": {"status": "NT_STATUS_NO_SUCH_USER", ` +
		`"remoteAddress": "ipv4:192.0.2.7:4711", "clientDomain": "`
	record := func(user string) string { return start + `WORKGROUP", "clientAccount": "` + user + "\"}}\n" }
	in := Instance(t.TempDir())
	for _, step := range []struct {
		log  string
		want []string
	}{
		{"smbd has started\n" + record("alice") + start, []string{"alice"}},
		{"smbd has started\n" + record("alice") + record(`a\"b`), []string{`a\"b`}},
		{"smbd has started\n" + record("alice") + record(`a\"b`), nil},
		{start + "a domain that breaks the line +>\n", []string{""}}, // the log has been emptied
	} {
		if err := os.WriteFile(in.Path(LogFile), []byte(step.log), 0o600); err != nil {
			t.Fatal(err)
		}
		var want []FailedLogin
		for _, user := range step.want {
			want = append(want, FailedLogin{User: user, Client: "192.0.2.7", Reason: "NT_STATUS_NO_SUCH_USER"})
		}
		if got, err := in.NewFailedLogins(); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v, want %v, and the error %v for the log:\n%s", got, want, err, step.log)
		}
	}
}
