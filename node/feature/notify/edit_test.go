package notify

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestAnEditKeepsSecretsOnlyForTheirDestination(t *testing.T) {
	t.Parallel()
	const url, other = "https://a.example/1", "https://a.example/2"
	hook := api.ReceiverAdd{Type: api.ReceiverWebhook, URL: url, Token: secret}
	mail := api.ReceiverAdd{Type: api.ReceiverEmail, Password: secret,
		Mail: &api.MailSettings{Address: "a.example", From: "a@a.example", To: []string{"b@a.example"}, User: "u"}}
	var refused secrets
	for name, c := range map[string]struct {
		old  api.ReceiverAdd
		edit api.ReceiverEdit
		want secrets
	}{
		"format":              {hook, api.ReceiverEdit{Format: new("teams"), URL: new(url)}, secrets{URL: url, Token: secret}},
		"URL":                 {hook, api.ReceiverEdit{URL: new(other)}, refused},
		"URL and token":       {hook, api.ReceiverEdit{URL: new(other), Token: new("new")}, secrets{URL: other, Token: "new"}},
		"URL without a token": {hook, api.ReceiverEdit{URL: new(other), Token: new("")}, secrets{URL: other}},
		"sender of a webhook": {hook, api.ReceiverEdit{From: new("a@a.example")}, refused},
		"unknown format":      {hook, api.ReceiverEdit{Format: new("irc")}, refused},
		"same server":         {mail, api.ReceiverEdit{Address: new("A.example"), To: &[]string{"c@a.example"}}, secrets{Password: secret}},
		"server":              {mail, api.ReceiverEdit{Address: new("b.example")}, refused},
		"port":                {mail, api.ReceiverEdit{Address: new("a.example:2525")}, refused},
		"user":                {mail, api.ReceiverEdit{User: new("v")}, refused},
		"no TLS":              {mail, api.ReceiverEdit{TLS: new(api.MailNoTLS)}, refused},
		"server and password": {mail, api.ReceiverEdit{Address: new("b.example"), Password: new("new")}, secrets{Password: "new"}},
		"format of a mail":    {mail, api.ReceiverEdit{Format: new("text")}, refused},
	} {
		old, stored := configure(t, c.old)
		r, got, err := edited(old, stored, c.edit)
		if err != nil && (c.want != refused || strings.Contains(err.Error(), secret)) || err == nil && (got != c.want || r.ID != old.ID) {
			t.Errorf("%s: got %+v and %v, want %+v", name, got, err, c.want)
		}
	}
	old, stored := configure(t, mail)
	if r, got, err := edited(old, stored, api.ReceiverEdit{User: new(""), Address: new("b.example")}); err != nil ||
		got.Password != "" || r.Mail.From != old.Mail.From {
		t.Errorf("without a user: got %+v, %+v and %v", r.Mail, got, err)
	}
}

func TestAnEditSelectsTheTLSModeOfAStandardPort(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ oldAddress, oldMode, address, want string }{
		{"a.example:587", api.MailStartTLS, "a.example:465", api.MailTLS},
		{"a.example:465", api.MailTLS, "a.example:587", api.MailStartTLS},
		{"a.example:465", api.MailTLS, "a.example:2465", api.MailTLS},
		{"a.example:465", api.MailTLS, "b.example", api.MailTLS},
		{"a.example:587", api.MailTLS, "b.example:587", api.MailTLS},
		{"a.example:25", api.MailNoTLS, "a.example:587", api.MailNoTLS},
	} {
		old, stored := configure(t, api.ReceiverAdd{Type: api.ReceiverEmail,
			Mail: &api.MailSettings{Address: c.oldAddress, TLS: c.oldMode, From: "a@a.example", To: []string{"b@a.example"}}})
		if r, _, err := edited(old, stored, api.ReceiverEdit{Address: &c.address}); err != nil || r.Mail.TLS != c.want {
			t.Errorf("%+v: got %+v and %v", c, r.Mail, err)
		}
	}
}
