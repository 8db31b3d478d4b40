import express from "express";
import { createOrder } from "./orders.js";

export default express()
  .post("/orders", express.json(), async (request, response) => {
    response.status(201).json({ id: await createOrder(request.body.item) });
  })
  .listen(process.env.PORT ?? 3000, "127.0.0.1");
