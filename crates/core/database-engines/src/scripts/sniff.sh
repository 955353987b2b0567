# shellcheck shell=sh
# Recognizes the format of a stream.

# Reads the first five bytes of standard input into `magic`, as octal escapes.
sniff() {
    magic=$(dd bs=1 count=5 2> /dev/null | od -An -v -to1 | sed 's/  */\\/g')
}

# Writes all of standard input, including what `sniff` has read.
replay() {
    # shellcheck disable=SC2059
    printf "$magic"
    cat
}

# Writes standard input, and decompresses it if necessary.
decompress() {
    sniff
    case $magic in
        '') refuse "the dump is empty" ;;
        '\037\213'*) replay | gzip -dc ;;
        '\050\265\057\375'* | '\375\067\172\130'* | '\102\132\150'* | '\120\113\003\004'*)
            refuse "only gzip compression is supported; decompress the dump first"
            ;;
        *) replay ;;
    esac
}
