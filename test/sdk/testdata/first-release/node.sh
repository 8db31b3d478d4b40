npm install yup@1
sed -i.bak 's/{ settings:/{ schema: yup.object({ carrier: yup.string().oneOf(["post"]) }), settings:/' queue.js
echo 'import * as yup from "yup";' >>queue.js
