// Usage: node call.js URL TOKEN CA_FILE..   Prints the status of one request for each file of CAs.
const [url, token, ...files] = process.argv.slice(2);
for (const file of files) {
  const options = { ca: require("fs").readFileSync(file), agent: false, headers: { authorization: `Bearer ${token}` } };
  require("https").get(url, options, (answer) => console.log(answer.resume().statusCode));
}
