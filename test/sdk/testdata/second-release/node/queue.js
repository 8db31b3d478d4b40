import { Client } from "@queuebox/client";
import * as yup from "yup";

const schema = yup.object({ carrier: yup.string().oneOf(["post", "courier"]) });

export const client = new Client();
export const orders = client.queue("orders", { schema, settings: { maxAttempts: 7 } });
export const receipts = orders.task("receipt");
