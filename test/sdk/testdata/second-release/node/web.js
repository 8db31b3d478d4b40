import express from "express";
import { createOrder, ways } from "./release.js";

express()
  .get("/ways", (_, response) => response.json(Object.keys(ways)))
  .post("/orders{/:way}", express.json(), async (request, response) => {
    const create = request.params.way ? ways[request.params.way] : createOrder;
    response.status(201).json({ id: await create(request.body.item) });
  })
  .listen(process.env.PORT ?? 3000, "127.0.0.1");
