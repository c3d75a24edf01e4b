package notify

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"unicode/utf16"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// The size limits of the formats.
const (
	maxSlack   = 3900     // bytes of text; Slack splits a message after 4,000 characters
	maxDiscord = 2000     // UTF-16 code units of content
	maxTeams   = 12 << 10 // bytes of the document, which then stays below the limit of 28 KB even in UTF-16
	maxPlain   = 4000     // bytes; ntfy turns a message of more than 4,096 bytes into an attachment
)

// encoder returns the body of the request for a message, and whether it is within the service's limit.
type encoder func(title, text string) (document []byte, fits bool, err error)

// encoders has the formats other than api.WebhookJSON.
var encoders = map[string]encoder{
	api.WebhookSlack:   encodeSlack,
	api.WebhookTeams:   encodeTeams,
	api.WebhookDiscord: encodeDiscord,
	api.WebhookText:    encodePlain,
}

// slackEscaper keeps Slack from interpreting a text as a link or a mention.
var slackEscaper = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

// encodeWebhook returns the body and the content type of the request for a notification.
func encodeWebhook(format string, x api.Notification) (document []byte, contentType string, err error) {
	contentType = "application/json"
	if format == "" {
		x.Title = title(&x)
		x.Text = slackEscaper.Replace(x.Title + "\n\n" + body(&x))
		document, err = json.Marshal(x)
		return document, contentType, err
	}
	encode := encoders[format]
	if encode == nil {
		return nil, "", fmt.Errorf("this version of clusterd does not support the format %q", format)
	}
	if format == api.WebhookText {
		contentType = "text/plain; charset=utf-8"
	}
	// The message describes as many problems as fit, and counts the others.
	for count := maxWritten; count > 0; count-- {
		x.Firing, x.FiringOmitted = firstProblems(x.Firing, x.FiringOmitted, count)
		x.Resolved, x.ResolvedOmitted = firstProblems(x.Resolved, x.ResolvedOmitted, count)
		if document, fits, err := encode(title(&x), body(&x)); fits || err != nil {
			return document, contentType, err
		}
	}
	x.Firing, x.FiringOmitted = shorten(x.Firing, x.FiringOmitted)
	x.Resolved, x.ResolvedOmitted = shorten(x.Resolved, x.ResolvedOmitted)
	document, _, err = encode(title(&x), body(&x))
	return document, contentType, err
}

// firstProblems returns at most count problems of a list, and the new number of omitted problems.
func firstProblems(list []api.NotifiedProblem, omitted, count int) ([]api.NotifiedProblem, int) {
	count = min(count, len(list))
	return list[:count], omitted + len(list) - count
}

// separate puts a zero-width space between any two adjacent occurrences of a character.
func separate(text, character string) string {
	pair, separated := character+character, character+"\u200b"+character
	return strings.ReplaceAll(strings.ReplaceAll(text, pair, separated), pair, separated)
}

// codeBlock returns a message as a Markdown code block, in which no text is markup. No text can end the block.
func codeBlock(title, text string) string {
	return "```\n" + separate(title+"\n\n"+text, "`") + "```"
}

// encodeSlack returns a document without any field but text, because Google Chat refuses unknown fields.
func encodeSlack(title, text string) ([]byte, bool, error) {
	message := slackEscaper.Replace(codeBlock(title, text))
	document, err := json.Marshal(map[string]string{"text": message})
	return document, len(message) <= maxSlack, err
}

func encodeDiscord(title, text string) ([]byte, bool, error) {
	const suppressEmbeds = 1 << 2
	message := codeBlock(title, text)
	document, err := json.Marshal(map[string]any{"content": message, "flags": suppressEmbeds,
		"allowed_mentions": map[string]any{"parse": []string{}}})
	return document, len(utf16.Encode([]rune(message))) <= maxDiscord, err
}

// encodeTeams returns an Adaptive Card with a TextRun for each line. Unlike a TextBlock, a TextRun does not
// interpret Markdown, but it does evaluate functions such as {{DATE(…)}}.
func encodeTeams(title, text string) ([]byte, bool, error) {
	type object = map[string]any
	var blocks []object
	spacing := "None"
	for i, line := range strings.Split(title+"\n\n"+text, "\n") {
		if line == "" {
			spacing = "Medium"
			continue
		}
		run := object{"type": "TextRun", "text": separate(strings.TrimSpace(line), "{")}
		if i == 0 {
			run["weight"] = "Bolder"
		}
		blocks = append(blocks, object{"type": "RichTextBlock", "spacing": spacing, "inlines": []object{run}})
		spacing = "None"
	}
	card := object{"type": "AdaptiveCard", "version": "1.2", "body": blocks, "msteams": object{"width": "Full"}}
	document, err := json.Marshal(object{"type": "message",
		"attachments": []object{{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}}})
	return document, len(document) <= maxTeams, err
}

func encodePlain(title, text string) ([]byte, bool, error) {
	document := []byte(title + "\n\n" + text)
	return document, len(document) <= maxPlain, nil
}

// serviceFormats has the format for the domain of each service that does not display the document of
// api.WebhookJSON. Teams even accepts that document.
var serviceFormats = map[string]string{
	"logic.azure.com": api.WebhookTeams, "api.powerplatform.com": api.WebhookTeams,
	"discord.com": api.WebhookDiscord, "discordapp.com": api.WebhookDiscord,
	"chat.googleapis.com": api.WebhookSlack, "ntfy.sh": api.WebhookText,
}

// formatWarning returns a warning if the URL of a webhook belongs to a service that expects another format.
func formatWarning(r *receiver, s secrets) string {
	u, err := url.Parse(s.URL)
	if err != nil {
		return ""
	}
	for domain, format := range serviceFormats {
		if strings.HasSuffix("."+strings.ToLower(u.Hostname()), "."+domain) && r.Format != format {
			return "the service at this URL probably displays only the format " + format + "; to select it, run " +
				advice.Run("notify edit %s --format %s", r.Name, format)
		}
	}
	return ""
}
