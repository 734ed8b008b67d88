#!/bin/bash
# Makes the certificates and stores of the tests with OpenSSL 3.0 and the keytool of Java 17. They protect nothing.
set -euo pipefail
cd "$(dirname "$0")"
rm -f ./*.pem ./*.key ./*.p12 ./*.jks ./*.jceks ./*.der
days=(-days 36500)
ec=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)

openssl req -x509 "${ec[@]}" "${days[@]}" -subj /CN=ca -keyout ca.key -out ca.pem
openssl x509 -in ca.pem -outform DER -out ca.der
openssl req -new "${ec[@]}" -subj /CN=any -keyout leaf.key -out /dev/null

# issue FILE CN ISSUER KEY [EXTENSION]. Without an extension, the certificate has version 1.
issue() {
  local extension=() signer=$3.key
  [[ -f $signer ]] || signer=leaf.key
  (($# < 5)) || extension=(-extfile /dev/fd/3)
  openssl req -new -key "$4" -subj "/CN=$2" |
    openssl x509 -req -CA "$3.pem" -CAkey "$signer" "${days[@]}" "${extension[@]}" -out "$1.pem" 3<<< "${5-}"
}
issue middle middle ca leaf.key basicConstraints=CA:TRUE
issue client client middle leaf.key extendedKeyUsage=clientAuth
issue v1 localhost ca leaf.key
issue v1-below-middle localhost middle leaf.key
issue v1-below-v1 localhost v1 leaf.key

store=(-passout pass:store-SECRET)
export=(pkcs12 -export -in client.pem -inkey leaf.key -certfile middle.pem)
openssl "${export[@]}" "${store[@]}" -out openssl.p12
openssl "${export[@]}" "${store[@]}" -legacy -out openssl-legacy.p12
openssl "${export[@]}" -passout pass: -out openssl-empty.p12
openssl "${export[@]}" -passout pass:pässwörd -legacy -macalg sha512 -out openssl-umlauts.p12
openssl pkcs12 -export -nokeys -in ca.pem "${store[@]}" -out openssl-trust.p12

key=(-in leaf.key -passout pass:key-SECRET)
openssl pkcs8 -topk8 "${key[@]}" -out pbes2.key
openssl pkcs8 -topk8 "${key[@]}" -v2 des3 -v2prf hmacWithSHA1 -out pbes2-des3.key
openssl pkcs8 -topk8 "${key[@]}" -v1 PBE-SHA1-3DES -out pkcs12-des3.key
openssl pkcs8 -topk8 "${key[@]}" -v1 PBE-MD5-DES -provider legacy -provider default -out pbes1.key
openssl pkcs8 -topk8 "${key[@]}" -iter 4000001 -out costly.key
openssl pkcs8 -topk8 "${key[@]}" -scrypt -out scrypt.key
openssl ec "${key[@]}" -aes256 -out traditional-aes.key
openssl ec "${key[@]}" -des3 -out traditional-des3.key

tool() { keytool -J-Xmx400m -J-XX:TieredStopAtLevel=1 -noprompt -storepass store-SECRET "$@"; }
generate=(-genkeypair -alias client -dname CN=client -validity 36500)
tool "${generate[@]}" -keyalg RSA -storetype JKS -keypass key-SECRET -keystore keytool.jks
tool "${generate[@]}" -keyalg EC -groupname secp384r1 -keystore keytool.p12
tool "${generate[@]}" -keyalg EC -J-Dkeystore.pkcs12.legacy -keystore keytool-legacy.p12
tool "${generate[@]}" -keyalg EC -storetype JCEKS -keypass store-SECRET -keystore keytool.jceks
trust=(-importcert -alias ca -file ca.pem)
tool "${trust[@]}" -storetype JKS -keystore keytool-trust.jks
tool "${trust[@]}" -keystore keytool-trust.p12
