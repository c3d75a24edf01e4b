package secret

import (
	"crypto/rand"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestEvident(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind, params string // ~ stands for a space in a value
		want         bool
	}{
		{"ocf:a:b", "test_passwd=x test_pass=x monpassword=x secret=x API_Token=x dsn=mysql://u:x@db/a args=--password=x", true},
		{"ocf:a:b", "password= password_file=/x check_passwd_use_empty=1 smb_passdb_backend=x key_file=/x device=//u/x,pass=1", false},
		{"ocf:a:b", "run_opts=-e~PGPASSWORD=x args=-px env=DB_AUTH=x header=Authorization:~x", true},
		{"ocf:a:b", `a=app:x@tcp(db:3306)/app a=scott/x@orcl a={"password":"x"} a=password~=~x a=redis-cli~auth~x a=dbpass=x`, true},
		{"ocf:a:b", `a=https://h/hook?key=x a=https://x@h/a a=https://h/hook/x a=app~"--key"~x options=ro,dbpass=x options=-px options=A=x`, true},
		{"ocf:a:b", "options=rw,fsid=0,sec=krb5:sys nice=-5 nodes=a,b image=registry:5000/a-b clientspec=* clientspec=[fd00::]/64", false},
		{"mariadb", "ssl-passphrase=x report-password=x wsrep_sst_auth=x hashicorp-key-management-token=x", true},
		{"mysql", "default-password-lifetime=9 innodb-ft-min-token-size=2 old-passwords=0 disconnect-on-expired-password=1", false},
		{"fs", "options=ro,password=x", true},
		{"fs", "options=credentials=/etc/x", false},
	} {
		for param := range strings.FieldsSeq(c.params) {
			if key, value, _ := strings.Cut(param, "="); Evident(c.kind, key, strings.ReplaceAll(value, "~", " ")) != c.want {
				t.Errorf("%s %s: want %v", c.kind, param, c.want)
			}
		}
	}
}

// example returns a service whose nested resource has an evident and a declared secret.
func example(passwd, license string) *service.Spec {
	return &service.Spec{Name: "db", Resources: []service.Resource{{Type: "ip", Name: "ip", Children: []service.Resource{
		{Type: "ocf:a:b", Name: "b", Secret: []string{"license"},
			Params: map[string]string{"passwd": passwd, "license": license, "user": "app"}}}}}}
}

func TestSealAndOpen(t *testing.T) {
	t.Parallel()
	key, _ := seal.New(rand.Reader)
	other, _ := seal.New(rand.Reader)
	spec := example("first-secret", "second-secret")
	sealed, err := Seal(spec, nil, key)
	if text, _ := json.Marshal(sealed); err != nil || strings.Contains(string(text), "-secret") || !Locked(&sealed) {
		t.Fatalf("sealed: %s, %v", text, err)
	}
	open, err := Open(&sealed, key)
	if err != nil || !reflect.DeepEqual(open.Resources, example("first-secret", "second-secret").Resources) ||
		!reflect.DeepEqual(spec.Resources, open.Resources) || Locked(&open) || !Locked(&sealed) {
		t.Fatalf("opened: %+v, %v", open, err)
	}
	if got, err := Open(&sealed, other); err == nil || !Locked(&got) {
		t.Errorf("another key opens it: %+v", got)
	}
	renamed := sealed
	renamed.Name = "web"
	if _, err := Open(&renamed, key); err == nil {
		t.Error("the secrets open for another service")
	}

	same, _ := Seal(spec, &open, other)
	changed, _ := Seal(example("first-secret", "new"), &open, key)
	if !service.SameSecrets(&same, &sealed) || service.SameSecrets(&changed, &sealed) {
		t.Errorf("the ID was %s; it is %s for the same values and %s for others", sealed.Sealed.ID, same.Sealed.ID,
			changed.Sealed.ID)
	}
}

func TestInherit(t *testing.T) {
	t.Parallel()
	next := example(Mask, "new")
	next.Resources[0].Children[0].Secret = nil
	if got, err := Inherit(next, example("kept", "old")); err != nil || !reflect.DeepEqual(&got, example("kept", "new")) {
		t.Errorf("got %+v, %v", got, err)
	}
	if _, err := Inherit(next, nil); err == nil || !strings.Contains(err.Error(), "b:passwd") {
		t.Errorf("a mask without a present value gives %v", err)
	}
}
