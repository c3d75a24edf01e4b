package notify

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreceiver"
)

// displayed returns the text that a service shows for a request. It fails the test if the service would refuse the
// request, or would interpret a part of the text.
func displayed(t *testing.T, format string, q testreceiver.Request) string {
	t.Helper()
	require := func(ok bool, what string) {
		t.Helper()
		if !ok {
			t.Fatalf("%s: %s:\n%s", format, what, q.Body)
		}
	}
	decode := func(to any) {
		d := json.NewDecoder(strings.NewReader(string(q.Body)))
		d.DisallowUnknownFields()
		require(d.Decode(to) == nil && q.Header.Get("Content-Type") == "application/json", "invalid document")
	}
	inCodeBlock := func(text string) string {
		inner := strings.TrimSuffix(strings.TrimPrefix(text, "```\n"), "\n```")
		require(len(inner) == len(text)-8 && !strings.Contains(inner, "``"), "the text is not one code block")
		return inner
	}
	switch format {
	case api.WebhookSlack:
		var m struct{ Text string }
		decode(&m)
		require(utf8.RuneCountInString(m.Text) <= 4000 && !strings.ContainsAny(m.Text, "<>"), "too long, or not escaped")
		return inCodeBlock(m.Text)
	case api.WebhookDiscord:
		var m struct {
			Content  string
			Flags    int
			Mentions struct{ Parse []string } `json:"allowed_mentions"`
		}
		decode(&m)
		require(len(utf16.Encode([]rune(m.Content))) <= 2000, "too long")
		require(m.Mentions.Parse != nil && len(m.Mentions.Parse) == 0, "mentions are allowed")
		return inCodeBlock(m.Content)
	case api.WebhookTeams:
		var m struct {
			Attachments []struct {
				ContentType string
				Content     struct {
					Type string
					Body []struct{ Inlines []struct{ Type, Text string } }
				}
			}
		}
		require(json.Unmarshal(q.Body, &m) == nil && len(m.Attachments) == 1 && 2*len(q.Body) <= 28000, "invalid or too long")
		card := m.Attachments[0]
		require(card.ContentType == "application/vnd.microsoft.card.adaptive" && card.Content.Type == "AdaptiveCard", "no card")
		var text strings.Builder
		for _, b := range card.Content.Body {
			require(len(b.Inlines) == 1 && b.Inlines[0].Type == "TextRun" && !strings.Contains(b.Inlines[0].Text, "{{"), "markup")
			text.WriteString(b.Inlines[0].Text + "\n")
		}
		return text.String()
	}
	require(len(q.Body) <= 4096 && utf8.Valid(q.Body) && strings.HasPrefix(q.Header.Get("Content-Type"), "text/plain"), "invalid")
	return string(q.Body)
}

func TestFormatsFitAndStayText(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	const markup = "``` <!channel> @everyone <at>a</at> [a](http://example.com) {{{DATE(x)}} "
	server := testreceiver.NewWebhook(t)
	for format := range encoders {
		r, s := configure(t, api.ReceiverAdd{Type: api.ReceiverWebhook, URL: server.URL, CA: server.CA, Format: format})
		for _, text := range []string{"is degraded", markup, strings.Repeat("`", 3000), strings.Repeat("&", 3000), strings.Repeat("😀", 900)} {
			for _, count := range []int{1, 9, 60} {
				x := newNotification(&api.Status{Cluster: strings.Repeat("c", 64), Node: "n1"}, time.Unix(1e9, 0))
				for i := range count {
					p := degraded(fmt.Sprint(i))
					p.What, p.Cause, p.Action, p.Command = fmt.Sprintf("v%d %s", i, text), text, text, "clusteradm status"
					x.Firing = append(x.Firing, api.NotifiedProblem{Problem: p})
				}
				x.Resolved = x.Firing[:count/2]
				if err := postWebhook(t.Context(), r, s, x); err != nil {
					t.Fatal(err)
				}
				all := server.Received()
				got := displayed(t, format, all[len(all)-1])
				written := strings.Count(got, "Problem: v")
				if written == 0 || written < count && !strings.Contains(got, fmt.Sprintf("Problem: %d more", count-written)) ||
					len(text) < 100 && !strings.Contains(got, "command: clusteradm status") {
					t.Errorf("%s: the message does not account for %d problems:\n%s", format, count, got)
				}
			}
		}
	}
}

func TestAServiceThatNeedsAnotherFormatIsReported(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ url, format, want string }{
		{"https://a.westeurope.logic.azure.com:443/workflows/1", "", "--format teams"},
		{"https://discord.com/api/webhooks/1", "slack", "--format discord"},
		{"https://discord.com/api/webhooks/1", "discord", ""},
		{"https://notdiscord.com/", "", ""},
	} {
		got := formatWarning(configure(t, api.ReceiverAdd{Type: api.ReceiverWebhook, URL: c.url, Format: c.format}))
		if !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
