// Prints webhook requests for presets_test.go as JSON, signed by each provider's own library.
// Usage: node presets.js SECRET...
import { createHmac } from "node:crypto";
import { stringify } from "node:querystring";
import { sign as signGitHub } from "@octokit/webhooks-methods";
import bolt from "@slack/bolt";
import Stripe from "stripe";
import { Webhook } from "svix";
import twilio from "twilio";

const FORM = "application/x-www-form-urlencoded";
const text = "café + 🎉 & a=b; 100%"; // every event has this field, to test decoding
const timestamp = Math.floor(Date.now() / 1000);
const json = (fields) => ({ type: "application/json", body: JSON.stringify({ ...fields, text }, null, 2) });
const form = (fields) => ({ type: FORM, body: stringify({ ...fields, text }) });
const wrapped = (fields) => ({ type: FORM, body: stringify({ payload: json(fields).body }) });

async function github(secret, topic, content) {
  const signature = await signGitHub(secret, content.body);
  const headers = { "X-Hub-Signature-256": signature, "X-GitHub-Event": topic, "X-GitHub-Delivery": topic };
  return { source: "github", topic, ...content, headers };
}

// While a secret is being replaced, Stripe sends one v1 signature for each.
function stripe(secret, topic, object) {
  const content = json({ id: `evt_${topic}`, object, type: topic });
  const sign = (secret) => Stripe.webhooks.generateTestHeaderString({ payload: content.body, secret, timestamp });
  const headers = { "Stripe-Signature": `${sign("retired")},${sign(secret).split(",")[1]}` };
  return { source: "stripe", topic, ...content, headers };
}

function svix(secret, topic, prefix) {
  const content = json({ type: topic });
  const signature = new Webhook(secret).sign(`msg_${topic}`, new Date(timestamp * 1000), content.body);
  const headers = { [`${prefix}-id`]: `msg_${topic}`, [`${prefix}-timestamp`]: `${timestamp}`, [`${prefix}-signature`]: signature };
  return { source: "svix", topic, ...content, headers };
}

// Bolt cannot sign, so it verifies the signature instead. It throws if that is wrong.
function slack(secret, topic, content) {
  const signature = "v0=" + createHmac("sha256", secret).update(`v0:${timestamp}:${content.body}`).digest("hex");
  const headers = { "x-slack-signature": signature, "x-slack-request-timestamp": `${timestamp}` };
  bolt.verifySlackRequest({ signingSecret: secret, body: content.body, headers });
  return { source: "slack", topic, ...content, headers, response: "" };
}

// The test sends these requests as a proxy for https://hooks.example would.
function twilioRequest(secret, topic, fields, { port = "", query = "", algorithm, content = form(fields) } = {}) {
  const url = `https://hooks.example${port}/inbox/twilio${query}`;
  const signature = twilio.getExpectedTwilioSignature(secret, url, fields ? { ...fields, text } : {}, algorithm);
  const headers = { "X-Twilio-Signature": signature, "X-Forwarded-Host": "hooks.example" };
  return { source: "twilio", query, topic, ...content, headers, response: new twilio.twiml.MessagingResponse().toString() };
}

async function requests(secret) {
  const hashed = json({ EventType: "onMessageAdded" });
  return [
    await github(secret, "ping", json({ hook_id: 1 })),
    await github(secret, "push", wrapped({ ref: "refs/heads/main" })),
    stripe(secret, "invoice.paid", "event"),
    stripe(secret, "v1.billing.meter.error_report_triggered", "v2.core.event"),
    svix(secret, "user.created", "svix"),
    svix(secret, "user.deleted", "webhook"),
    slack(secret, "app_mention", json({ type: "event_callback", event_id: "Ev1", event: { type: "app_mention" } })),
    slack(secret, "/deploy", form({ command: "/deploy", trigger_id: "1.1" })),
    slack(secret, "block_actions", wrapped({ type: "block_actions", trigger_id: "1.2" })),
    slack(secret, "view_closed", wrapped({ type: "view_closed" })),
    twilioRequest(secret, "message.received", { MessageSid: "SM1", SmsStatus: "received", From: "+15550100", ToZip: "" }),
    twilioRequest(secret, "message.sent", { MessageSid: "SM2", MessageStatus: "sent" }, { query: "?z=a%20b&a=1" }),
    twilioRequest(secret, "message.delivered", { MessageSid: "SM2", MessageStatus: "delivered" }, { query: "?z=a%20b&a=1" }),
    twilioRequest(secret, "call.ringing", { CallStatus: "ringing", Digits: ["2", "1", "2"] }, { port: ":443" }),
    twilioRequest(secret, "call.completed", { CallStatus: "completed" }, { algorithm: "HMAC_SHA256" }),
    twilioRequest(secret, "onMessageAdded", null, { content: hashed, query: `?bodySHA256=${twilio.getExpectedBodyHash(hashed.body)}` }),
  ];
}

console.log(JSON.stringify(await Promise.all(process.argv.slice(2).map(requests))));
