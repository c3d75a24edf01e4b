package service

import (
	"fmt"
	"testing"
)

func TestClaims(t *testing.T) {
	t.Parallel()
	type params = map[string]string
	s := Spec{Resources: []Resource{
		{Type: "volume", Params: params{"volume": "db"}, Children: []Resource{
			{Type: "fs", Params: params{"directory": "/srv"},
				Children: []Resource{{Type: "mysql", Params: params{"datadir": "/srv/db"}}}}}},
		{Type: "fs", Params: params{"directory": "/mnt", "device": "/dev/sdb"}},
		{Type: "fs", Params: params{"directory": "/web", "volume": "web"}},
		{Type: "ip", Params: params{"address": "192.0.2.1/24"}},
		{Type: "ip"},
		{Type: "ocf:heartbeat:IPaddr2", Params: params{"ip": "192.0.2.2"}},
		{Type: "ocf:heartbeat:Filesystem", Params: params{"directory": "/ocf", "device": "/dev/sdc"}},
		{Type: "ocf:heartbeat:apache", Params: params{"ip": "192.0.2.3", "directory": "/www"}},
	}}
	const want = "[the volume db the folder /srv the volume db the folder /mnt the folder /web the volume web " +
		"the address 192.0.2.1 the address 192.0.2.2 the folder /ocf]"
	if got := fmt.Sprint(s.Claims()); got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

func TestUserOfAVolume(t *testing.T) {
	t.Parallel()
	s := newState()
	s.Services["sql"] = &Service{Spec: Spec{Name: "sql", Resources: []Resource{
		{Type: "fs", Params: map[string]string{"directory": "/db", "volume": "db"}}}}}
	for volume, want := range map[string]string{"db": "sql", "/db": "", "": ""} {
		if got := s.UserOf("some-uuid", volume); got != want {
			t.Errorf("%q is used by %q, want %q", volume, got, want)
		}
	}
}
